package boottime

import (
	"testing"
	"time"
)

// A timer never fires early, fires at once for a past time, and can be reset at any time.
func TestTimer(t *testing.T) {
	timer, err := NewTimer()
	if err != nil {
		t.Fatal(err)
	}
	fire := func(at time.Duration) {
		t.Helper()
		if err := timer.Set(at); err != nil {
			t.Fatal(err)
		}
		select {
		case <-timer.C:
			if now := Now(); now < at {
				t.Errorf("the timer fired early: at %v, set for %v", now, at)
			}
		case <-time.After(30 * time.Second):
			t.Fatalf("the timer set for %v had not fired by %v", at, Now())
		}
	}
	fire(Now() + 30*time.Millisecond)
	fire(Now() - time.Second)
	fire(0)
	if err := timer.Set(Now() + time.Hour); err != nil {
		t.Fatal(err)
	}
	fire(Now() + 10*time.Millisecond)
	if err := timer.Close(); err != nil {
		t.Fatal(err)
	}
	if err := timer.Set(1); err == nil {
		t.Error("Set succeeded on a closed timer")
	}
}
