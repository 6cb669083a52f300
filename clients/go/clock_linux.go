package quorumd

import (
	"syscall"
	"time"
	"unsafe"
)

const clockBoottime = 7

// sinceBoot reads CLOCK_BOOTTIME. Package time uses CLOCK_MONOTONIC, which stands still while the
// host is suspended, so that a lease would look valid long after it has expired.
func sinceBoot() time.Duration {
	var now syscall.Timespec
	_, _, errno := syscall.RawSyscall(
		syscall.SYS_CLOCK_GETTIME, clockBoottime, uintptr(unsafe.Pointer(&now)), 0)
	if errno != 0 {
		panic("quorumd: cannot read CLOCK_BOOTTIME: " + errno.Error())
	}
	return time.Duration(now.Nano())
}
