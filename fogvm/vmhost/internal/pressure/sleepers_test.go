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
	for _, c := range []struct {
		second    int
		offered   int64
		isAwaited bool
		want      string
	}{
		{0, 2 << 30, false, ""}, {1, 2<<30 - 1, false, "old"}, {14, 2<<30 - 1, false, "old"}, {15, 2<<30 - 1, false, "old new"},
		{16, 2 << 30, false, ""}, {17, 1 << 30, false, "old new"}, {18, 0, false, ""}, {19, 2 << 30, true, "old"}, {20, 2 << 30, true, "old new"},
	} {
		o := j.Decide(time.Duration(c.second)*time.Second, Host{Total: 16 << 30, Available: 8 << 30, Offered: c.offered, IsAwaited: c.isAwaited}, guests)
		if got := strings.Join(o.Hurry, " "); got != c.want || o.Wait > time.Second {
			t.Errorf("second %d: %q sleep early, want %q; the next look is in %v", c.second, got, c.want, o.Wait)
		}
	}
}
