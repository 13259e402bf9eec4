package des

import (
	"testing"
	"time"

	"pgregory.net/rapid"
)

// A clock never goes back and runs at its rate, and timeOf inverts readAt.
func TestClock(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := clock{
			beganAt: time.Duration(rapid.Int64Range(0, int64(time.Hour)).Draw(t, "began")),
			shows:   time.Duration(rapid.Int64Range(0, int64(time.Hour)).Draw(t, "shows")),
			ppm:     rapid.Int64Range(-200_000, 200_000).Draw(t, "ppm"),
		}
		now := c.beganAt + time.Duration(rapid.Int64Range(0, int64(100*time.Hour)).Draw(t, "for"))
		next := now + time.Duration(rapid.Int64Range(0, int64(time.Second)).Draw(t, "step"))
		if c.readAt(next) < c.readAt(now) {
			t.Fatalf("the clock %+v goes backwards: %v at %v, %v at %v", c, c.readAt(now), now, c.readAt(next), next)
		}
		want := c.shows + time.Duration(float64(now-c.beganAt)*(1+float64(c.ppm)/million))
		if d := (c.readAt(now) - want).Abs(); d > time.Microsecond {
			t.Fatalf("the clock %+v shows %v at %v, off by %v", c, c.readAt(now), now, d)
		}
		shows := c.readAt(now)
		when := c.timeOf(shows)
		if c.readAt(when) < shows || when > c.beganAt && c.readAt(when-1) >= shows {
			t.Fatalf("the clock %+v: timeOf(%v) = %v, but the clock shows %v then and %v a moment before", c, shows, when, c.readAt(when), c.readAt(when-1))
		}
	})
}
