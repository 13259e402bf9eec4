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

func TestWaitsEndWithAChannelOrTheirLimit(t *testing.T) {
	for name, wait := range map[string]func(context.Context, chan int) bool{
		"Wait":              func(ctx context.Context, c chan int) bool { return Wait(ctx, c) },
		"WaitEither, first": func(ctx context.Context, c chan int) bool { return WaitEither[int, int](ctx, c, nil) },
		"WaitEither, other": func(ctx context.Context, c chan int) bool { return WaitEither[int, int](ctx, nil, c) },
		"WaitAtMost":        func(_ context.Context, c chan int) bool { return WaitAtMost(time.Second, c) },
	} {
		synctest.Test(t, func(t *testing.T) {
			begun, c := time.Now(), make(chan int, 1)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			c <- 1
			if got := wait(ctx, c); !got || time.Since(begun) != 0 {
				t.Errorf("%s with a value returned %v after %v", name, got, time.Since(begun))
			}
			if got := wait(ctx, c); got || time.Since(begun) != time.Second {
				t.Errorf("%s without a value returned %v after %v", name, got, time.Since(begun))
			}
		})
	}
}

func TestValuesPassUntilTheContextOrTheChannelEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := make(chan int, 2)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if !TryPut(c, 1) || !Put(ctx, c, 2) || TryPut(c, 3) || Put(ctx, c, 4) {
			t.Error("a channel with room for two values must accept exactly the first two")
		}
		if got := slices.Collect(Values(ctx, make(chan int))); got != nil {
			t.Errorf("got %v after the context has ended", got)
		}
		close(c)
		if got := slices.Collect(Values(t.Context(), c)); !slices.Equal(got, []int{1, 2}) {
			t.Errorf("got %v, want [1 2]", got)
		}
	})
}
