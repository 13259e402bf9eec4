package wakeup

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestWakeUpsAreKeptAndMerged(t *testing.T) {
	c := make(chan struct{}, 1)
	Send(c)
	Send(c)
	if len(c) != 1 {
		t.Errorf("%d wake-ups are pending, want 1", len(c))
	}
}

func TestSleepEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		if slept := Sleep(ctx, 2*time.Second); !slept || time.Since(begun) != 2*time.Second {
			t.Errorf("the first sleep returned %v after %v", slept, time.Since(begun))
		}
		if slept := Sleep(ctx, 2*time.Second); slept || time.Since(begun) != 3*time.Second {
			t.Errorf("the second sleep returned %v after %v", slept, time.Since(begun))
		}
	})
}

func TestEveryTicksUntilItsContextEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		var got []time.Duration
		for now := range Every(ctx, 2*time.Second) {
			got = append(got, now.Sub(begun))
		}
		if want := []time.Duration{2 * time.Second, 4 * time.Second}; !slices.Equal(got, want) {
			t.Errorf("ticks at %v, want %v", got, want)
		}
	})
}
