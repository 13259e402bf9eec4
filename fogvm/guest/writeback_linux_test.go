package guest

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestASlowSyncWeakensThePromiseForAMinute(t *testing.T) {
	var p unsyncedPromise
	now := time.Now()
	for _, step := range []struct {
		after, age time.Duration
		want       int
	}{
		{time.Second, 1100 * time.Millisecond, 2},
		{3 * time.Second, 4 * time.Second, 10},
		{59 * time.Second, time.Second, 10},
		{time.Second, time.Second, 2},
		{time.Second, time.Hour, 60},
	} {
		now = now.Add(step.after)
		p.note(now, step.age)
		if p.seconds != step.want {
			t.Errorf("after %v and a write that waited %v, the promise is %d s, want %d", step.after, step.age, p.seconds, step.want)
		}
	}
}

func TestASyncThatHangsOrFailsWeakensThePromiseAtOnce(t *testing.T) {
	for _, hangs := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			var promised atomic.Int64
			began, ready := time.Now(), make(chan struct{})
			close(ready)
			go keepSyncing(t.Context(), ready, func() bool {
				works := time.Since(began) <= 5*time.Second
				if hangs && !works {
					<-t.Context().Done()
				}
				return works
			}, func(seconds int) { promised.Store(int64(seconds)) })
			for _, step := range []struct{ atMillis, want int64 }{{5100, 2}, {8100, 10}, {16100, 60}} {
				<-time.After(time.Duration(step.atMillis)*time.Millisecond - time.Since(began))
				if got := promised.Load(); got != step.want {
					t.Errorf("hangs: %v; after %v the promise is %d s, want %d", hangs, time.Since(began), got, step.want)
				}
			}
		})
	}
}

func TestSyncsBeginWhenTheAppIsReadyOrItsHeadStartEnds(t *testing.T) {
	for _, readyAfter := range []time.Duration{3 * time.Second, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			began, ready, synced := time.Now(), make(chan struct{}), make(chan struct{})
			time.AfterFunc(readyAfter, func() { close(ready) })
			go keepSyncing(t.Context(), ready, func() bool { close(synced); return true }, func(int) { t.Error("a promise before any sync") })
			<-synced
			if time.Since(began) != min(readyAfter, longestHeadStart) {
				t.Errorf("ready after %v, the first sync after %v", readyAfter, time.Since(began))
			}
		})
	}
}
