package pressure

import (
	"strings"
	"testing"
	"time"
)

func TestSleepersMakeRoomInTheOrderOfTheirWakes(t *testing.T) {
	guests := []Guest{
		{ID: "always", Reserved: 1 << 30},
		Guest{ID: "new", Reserved: 512 << 20}.AsSleeper(32<<20, time.Minute),
		Guest{ID: "old", Reserved: 512 << 20}.AsSleeper(32<<20, time.Hour),
	}
	var j Judge
	for second, c := range []struct {
		offered   int64
		isAwaited bool
		want      string
	}{{2 << 30, false, ""}, {2<<30 - 1, false, "old"}, {2<<30 - 1, false, "old new"}, {2 << 30, false, ""}, {2 << 30, true, "old"}} {
		o := j.Decide(time.Duration(second)*time.Second, Host{Total: 16 << 30, Available: 8 << 30, Offered: c.offered, IsAwaited: c.isAwaited}, guests)
		if got := strings.Join(o.Hurry, " "); got != c.want || o.Wait > time.Second {
			t.Errorf("second %d: %q sleep early, want %q; the next look is in %v", second, got, c.want, o.Wait)
		}
	}
}
