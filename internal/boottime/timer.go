package boottime

import (
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/wakeup"
)

// Timer fires at a given time since boot. Unlike Go's timers, it fires immediately on resume if
// that time passed while the host was suspended.
type Timer struct {
	C <-chan struct{} // receives a value when the timer fires

	fd int
	f  *os.File
}

// NewTimer returns a timer that is not set. The caller must close it.
func NewTimer() (*Timer, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("boottime: timer: %w", err)
	}
	c := make(chan struct{}, 1)
	t := &Timer{C: c, fd: fd, f: os.NewFile(uintptr(fd), "timer")}
	go func() {
		var count [8]byte
		for {
			if _, err := t.f.Read(count[:]); err != nil {
				return // closed
			}
			wakeup.Send(c)
		}
	}()
	return t, nil
}

// Set makes the timer fire once at the given time, or immediately if that time has passed.
func (t *Timer) Set(at time.Duration) error {
	at = max(at, 1) // zero would disarm the timer
	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(at))}
	if err := unix.TimerfdSettime(t.fd, unix.TFD_TIMER_ABSTIME, &spec, nil); err != nil {
		return fmt.Errorf("boottime: timer: %w", err)
	}
	return nil
}

// Close releases the timer.
func (t *Timer) Close() error { return t.f.Close() }
