//go:build e2e && linux

package servers

import (
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// stopwatch times a lab on a machine that other programs may use too. They cannot delay the lab by more than
// the processor time that they take, so the rest is the lab's own. On an idle machine that is the whole time.
type stopwatch struct {
	t       *testing.T
	servers []*server
	begun   time.Time
	others  time.Duration // at the start
}

func startStopwatch(t *testing.T, servers ...*server) *stopwatch {
	w := &stopwatch{t: t, servers: servers, begun: time.Now()}
	w.others = w.usedByOthers()
	return w
}

// lap logs the time since the start, and returns the lab's own part of it.
func (w *stopwatch) lap(step string) time.Duration {
	w.t.Helper()
	passed, others := time.Since(w.begun), max(0, w.usedByOthers()-w.others)
	w.t.Logf("%5.1f s, in which other programs had %5.1f s of processor time: %s", passed.Seconds(), others.Seconds(), step)
	return passed - others
}

// usedByOthers returns the machine's processor time, except that of the servers, the test and its ended commands.
func (w *stopwatch) usedByOthers() time.Duration {
	var user, nice, system, idle, disk, irq, softIRQ, stolen time.Duration // in hundredths of a second
	_, err := fmt.Sscan(strings.TrimPrefix(string(readFile(w.t, "/proc/stat")), "cpu"), &user, &nice, &system, &idle, &disk, &irq, &softIRQ, &stolen)
	must(w.t, err)
	used := (user + nice + system + irq + softIRQ + stolen) * 10 * time.Millisecond
	for _, who := range []int{syscall.RUSAGE_SELF, syscall.RUSAGE_CHILDREN} {
		var r syscall.Rusage
		must(w.t, syscall.Getrusage(who, &r))
		used -= time.Duration(r.Utime.Nano() + r.Stime.Nano())
	}
	for _, s := range w.servers {
		var micros time.Duration
		_, err := fmt.Sscanf(string(readFile(w.t, filepath.Join(s.path("/sys/fs/cgroup"), "cpu.stat"))), "usage_usec %d", &micros)
		must(w.t, err)
		used -= micros * time.Microsecond
	}
	return used
}
