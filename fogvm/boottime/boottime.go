// Package boottime provides the time since the host booted, including suspension (CLOCK_BOOTTIME).
// Leases, timeouts and delays use this clock. The wall clock is unsuitable because people and time
// servers set it, and Go's monotonic clock stops while the host is suspended.
//
// Times from different boots or hosts are not comparable. If the host is itself a VM, the clock may
// stop while that VM is paused.
package boottime

import (
	"time"

	"golang.org/x/sys/unix"
)

// Now returns the time since boot. It never decreases.
func Now() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		panic("boottime: " + err.Error()) // every kernel since 2.6.39 has it
	}
	return time.Duration(ts.Nano())
}
