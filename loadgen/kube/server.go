// The server's use of CPU time, memory, and disk, as the kernel reports it. The figures of a cluster
// are the sums of its members.

package main

import (
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"
)

const mib = 1 << 20

// cpuOf returns the CPU time of all threads of a process, with a resolution of nanoseconds.
func cpuOf(pid int) time.Duration {
	clock := ^pid<<3 | 2 // Linux encodes the result of clock_getcpuclockid(3) like this.
	var now syscall.Timespec
	_, _, err := syscall.Syscall(
		syscall.SYS_CLOCK_GETTIME, uintptr(clock), uintptr(unsafe.Pointer(&now)), 0)
	if err != 0 {
		log.Fatalf("the CPU clock of process %d: %v", pid, err)
	}
	return time.Duration(now.Nano())
}

func serverCPU() (sum time.Duration) {
	for _, p := range processes {
		sum += cpuOf(p.Pid())
	}
	return sum
}

// BeachDB starts some background work up to two seconds after the last write.
const afterWrites, afterReads = 2200 * time.Millisecond, 300 * time.Millisecond

// settle waits until each server has used less than 2 % of a core for the time quiet, so that its
// background work does not count towards the next phase.
func settle(quiet time.Duration) {
	const step = 50 * time.Millisecond
	steps := int(quiet / step)
	limit := quiet / 50 * time.Duration(len(endpoints))
	var samples []time.Duration
	for start := time.Now(); time.Since(start) < *patience; time.Sleep(step) {
		samples = append(samples, serverCPU())
		last := len(samples) - 1
		if last >= steps && samples[last]-samples[last-steps] < limit {
			return
		}
	}
	log.Printf("the server is still busy after %v; this affects the next phase", *patience)
}

// awaitRewrites waits until the server writes little more than the paced load needs. BeachDB replies
// to a compaction before it rewrites its files.
func awaitRewrites() {
	for start := time.Now(); time.Since(start) < *patience; {
		before := procNumber("io", "write_bytes")
		time.Sleep(afterWrites)
		if procNumber("io", "write_bytes")-before < 32*mib {
			return
		}
	}
}

// procNumber returns the number after a name in one of the server's files in /proc.
func procNumber(file, name string) (sum float64) {
	for _, p := range processes {
		sum += p.number(file, name)
	}
	return sum
}

var peakHeapKiB atomic.Int64

func sampleMemory() {
	for ; ; time.Sleep(50 * time.Millisecond) {
		raise(&peakHeapKiB, int64(procNumber("status", "RssAnon")))
	}
}

// takePeakHeapMiB returns the peak of the anonymous memory since the previous call.
func takePeakHeapMiB() float64 {
	raise(&peakHeapKiB, int64(procNumber("status", "RssAnon")))
	return float64(peakHeapKiB.Swap(0)) / 1024
}

// cgroupMiB includes the page cache.
func cgroupMiB() float64 {
	text, err := os.ReadFile(*cgroupFile)
	must(err)
	bytes, err := strconv.ParseFloat(strings.TrimSpace(string(text)), 64)
	must(err)
	return bytes / mib
}

func diskMiB() float64 {
	var bytes int64
	must(filepath.Walk(*dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			bytes += info.Sys().(*syscall.Stat_t).Blocks * 512
		} else if os.IsNotExist(err) && path != *dir {
			return nil // The server has just deleted the file.
		}
		return err
	}))
	return float64(bytes) / mib
}

// reportFootprint reports the server's memory and disk use, and returns the peak of its heap.
func reportFootprint(phase string) float64 {
	peak := takePeakHeapMiB()
	report(phase, "peak_heap_mib", peak)
	report(phase, "mapped_mib", procNumber("status", "RssFile")/1024)
	if *cgroupFile != "" {
		report(phase, "cgroup_mib", cgroupMiB())
	}
	report(phase, "disk_mib", diskMiB())
	return peak
}
