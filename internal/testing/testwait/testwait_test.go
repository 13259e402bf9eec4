package testwait

import (
	"errors"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// recorder keeps the message of a failure, and ends its goroutine as testing.T does.
type recorder struct {
	testing.TB
	failure string
}

func (r *recorder) Fatalf(format string, args ...any) {
	r.failure = fmt.Sprintf(format, args...)
	runtime.Goexit()
}

func TestUntilReturnsSoonAfterTheConditionIsTrue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		Until(t, time.Minute, "a second", func() bool { return time.Since(start) >= time.Second })
		if took := time.Since(start); took < time.Second || took > 1100*time.Millisecond {
			t.Errorf("returned after %v, want 1 to 1.1 s", took)
		}
	})
}

func TestTimeoutFailsWithTheLastError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &recorder{TB: t}
		var waiter sync.WaitGroup
		waiter.Go(func() { UntilNil(r, time.Second, "boot", func() error { return errors.New("no kernel") }) })
		waiter.Wait()
		if want := "boot: not within 1s: no kernel"; r.failure != want {
			t.Errorf("failure is %q, want %q", r.failure, want)
		}
	})
}
