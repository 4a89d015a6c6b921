// The older disk calls, which arm64 does not have.

package main

import "golang.org/x/sys/unix"

func init() {
	for _, number := range []uint32{unix.SYS_MKDIR, unix.SYS_RENAME, unix.SYS_UNLINK} {
		diskCalls[number] = pathFirst
	}
}
