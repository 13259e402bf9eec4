package duration

import (
	"testing"
	"time"
)

func TestWholeDaysAreDurationsToo(t *testing.T) {
	const refused, day = 0, 24 * time.Hour
	for text, want := range map[string]time.Duration{
		"90m": 90 * time.Minute, "7d": 7 * day, "65535d": 65535 * day, "65536d": refused, "-1d": refused, "1.5d": refused, "d": refused, "7": refused,
	} {
		if got, err := Parse(text); (err != nil) != (want == refused) || err == nil && got != want {
			t.Errorf("%q: got %v and %v, want %v", text, got, err, want)
		}
	}
}
