package wakeup

import "testing"

func TestWakeUpsAreKeptAndMerged(t *testing.T) {
	c := make(chan struct{}, 1)
	Send(c)
	Send(c)
	if len(c) != 1 {
		t.Errorf("%d wake-ups are pending, want 1", len(c))
	}
}
