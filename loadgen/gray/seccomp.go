// Delays of system calls through seccomp_unotify(2), which treats Go and Rust programs alike.

package main

import (
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// These constants and the two structures are from linux/seccomp.h.
const (
	setModeFilter        = 1
	flagNewListener      = 1 << 3
	flagWaitKillableRecv = 1 << 5
	returnUserNotif      = 0x7fc00000
	returnAllow          = 0x7fff0000
	ioctlNotifRecv       = 0xc0502100
	ioctlNotifSend       = 0xc0182101
	flagContinue         = 1
)

type systemCall struct {
	id                       uint64
	pid, flags, number, arch uint32
	instructionPointer       uint64
	args                     [6]uint64
}

type callResponse struct {
	id, value    uint64
	errno, flags uint32
}

// interceptCalls makes these calls of the current thread and its children wait until delay returns.
func interceptCalls(numbers []uint32, delay func(*systemCall)) {
	filter := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_ABS}} // loads the number of the call
	for _, number := range numbers {
		filter = append(filter,
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: number, Jf: 1},
			unix.SockFilter{Code: unix.BPF_RET, K: returnUserNotif})
	}
	filter = append(filter, unix.SockFilter{Code: unix.BPF_RET, K: returnAllow})

	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, setModeFilter,
		flagNewListener|flagWaitKillableRecv, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		must(errno)
	}
	go serveCalls(listener, delay)
}

func serveCalls(listener uintptr, delay func(*systemCall)) {
	for {
		call := new(systemCall)
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, ioctlNotifRecv, uintptr(unsafe.Pointer(call)))
		if errno != 0 {
			// A signal has interrupted the call, or the server has exited.
			time.Sleep(ms)
			continue
		}
		go func() {
			delay(call)
			response := callResponse{id: call.id, flags: flagContinue}
			unix.Syscall(unix.SYS_IOCTL, listener, ioctlNotifSend, uintptr(unsafe.Pointer(&response)))
		}()
	}
}
