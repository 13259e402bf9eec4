// Package boottime provides the time since the host booted, including suspension (CLOCK_BOOTTIME).
// Leases, timeouts and delays use this clock. The wall clock is unsuitable because people and time
// servers set it, and Go's monotonic clock stops while the host is suspended.
//
// Times from different boots or hosts are not comparable. If the host is itself a VM, the clock may
// stop while that VM is paused.
package boottime

import (
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// simulatedBoot is zero unless Simulate was called.
var simulatedBoot time.Time

// Simulate makes Now count from boot by Go's clock, for a process that runs in virtual time. Call it before
// any goroutine uses Now. It does not affect a Timer.
func Simulate(boot time.Time) { simulatedBoot = boot }

// Now returns the time since boot. It never decreases.
func Now() time.Duration {
	if !simulatedBoot.IsZero() {
		return time.Since(simulatedBoot)
	}
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		panic("boottime: " + err.Error()) // every kernel since 2.6.39 has it
	}
	return time.Duration(ts.Nano())
}

// ID returns the kernel's random boot_id, which identifies the current boot.
func ID() (string, error) {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(b)), err
}
