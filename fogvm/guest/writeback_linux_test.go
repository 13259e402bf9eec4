package guest

import (
	"testing"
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
		if p.note(now, step.age); p.seconds != step.want {
			t.Errorf("after %v and a write that waited %v, the promise is %d s, want %d", step.after, step.age, p.seconds, step.want)
		}
	}
}
