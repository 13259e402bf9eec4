package uploads

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

func TestPublicMembersShareAQuarterOfTheDisk(t *testing.T) {
	now := time.Unix(1, 0)
	l := &Ledger{Offer: func() uint64 { return 800 }, Window: time.Hour, Now: func() time.Time { return now }}
	for i, step := range []struct {
		after time.Duration
		owner byte
		bytes uint64
		want  bool
	}{
		{0, 1, 101, false}, {0, 1, 60, true}, {0, 1, 41, false}, {0, 1, 40, true}, // an eighth for one
		{time.Minute, 2, 90, true}, {0, 3, 11, false}, {0, 3, 0, true}, // a quarter for all
		{59 * time.Minute, 1, 100, true}, {0, 3, 11, false},
	} {
		now = now.Add(step.after)
		u := l.Begin(stmt.Key{step.owner})
		if _, ok := u.Reserve(step.bytes); ok != step.want {
			t.Fatalf("step %d: allowed is %v", i, ok)
		}
		u.End(u.bytes)
	}
}
