// A tmpfs that can be slow, hang, or be full.

package main

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	diskBytes = 8 << 30
	slowSync  = 200 * ms
)

type disk struct {
	dir                               string
	syncsAreSlow, syncsHang, allHangs atomic.Bool
}

// A callKind describes how a system call names its file.
type callKind int

const (
	syncCall callKind = iota
	descriptorFirst
	pathFirst
	pathSecond
)

// Sockets also use write, so etcd's write to its log never waits. The sync after it does.
var diskCalls = map[uint32]callKind{
	unix.SYS_FSYNC:           syncCall,
	unix.SYS_FDATASYNC:       syncCall,
	unix.SYS_PREAD64:         descriptorFirst,
	unix.SYS_PWRITE64:        descriptorFirst,
	unix.SYS_FALLOCATE:       descriptorFirst,
	unix.SYS_FTRUNCATE:       descriptorFirst,
	unix.SYS_SYNC_FILE_RANGE: descriptorFirst,
	unix.SYS_GETDENTS64:      descriptorFirst,
	unix.SYS_STATFS:          pathFirst,
	unix.SYS_OPENAT:          pathSecond,
	unix.SYS_STATX:           pathSecond,
	unix.SYS_MKDIRAT:         pathSecond,
	unix.SYS_RENAMEAT:        pathSecond,
	unix.SYS_UNLINKAT:        pathSecond,
}

func (d *disk) mount(dir string) {
	d.dir = dir
	must(os.Mkdir(dir, 0o700))
	must(unix.Mount("none", dir, "tmpfs", 0, fmt.Sprint("size=", diskBytes)))
}

func (d *disk) resize(bytes int64) error {
	return unix.Mount("none", d.dir, "", unix.MS_REMOUNT, fmt.Sprint("size=", bytes))
}

// fill leaves about this many bytes free.
func (d *disk) fill(free int64) {
	// A tmpfs cannot shrink below its use, which still grows. A file then takes the margin.
	const margin = 1 << 20
	retry("shrink the disk", func() error {
		var stats unix.Statfs_t
		must(unix.Statfs(d.dir, &stats))
		return d.resize(int64(stats.Blocks-stats.Bfree)*stats.Bsize + free + margin)
	})
	if err := os.WriteFile(d.dir+"/filler", make([]byte, 2*margin), 0o600); !errors.Is(err, unix.ENOSPC) {
		must(err)
	}
}

func (d *disk) calls() []uint32 {
	var numbers []uint32
	for number := range diskCalls {
		numbers = append(numbers, number)
	}
	return numbers
}

// delay returns when the call may proceed.
func (d *disk) delay(call *systemCall) {
	if diskCalls[call.number] == syncCall {
		if d.syncsAreSlow.Load() {
			time.Sleep(slowSync)
		}
		waitWhile(&d.syncsHang)
	}
	if d.allHangs.Load() && strings.HasPrefix(pathOf(call), d.dir) {
		waitWhile(&d.allHangs)
	}
}

func waitWhile(condition *atomic.Bool) {
	for condition.Load() {
		time.Sleep(50 * ms)
	}
}

// pathOf returns the start of the path that a call uses, or "" if the caller has exited.
func pathOf(call *systemCall) string {
	var address uint64
	switch diskCalls[call.number] {
	case pathFirst:
		address = call.args[0]
	case pathSecond:
		address = call.args[1]
	default:
		path, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", call.pid, call.args[0]))
		return path
	}

	memory, err := os.Open(fmt.Sprintf("/proc/%d/mem", call.pid))
	if err != nil {
		return ""
	}
	defer memory.Close()
	path := make([]byte, 32)
	size, _ := memory.ReadAt(path, int64(address))
	return unix.ByteSliceToString(path[:size])
}
