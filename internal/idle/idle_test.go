package idle

import "testing"

func TestSecondsAreWrittenAsTheyAreRead(t *testing.T) {
	for text, want := range map[string]Seconds{"off": 0, "10s": 10, "1m30s": 90, "10m": 600, "1h10m": 4200, "168h": 604800} {
		got := Seconds(11)
		if err := got.Set(text); err != nil || got != want || got.String() != text {
			t.Errorf("%s gives %d (%[2]v), %v", text, got, err)
		}
	}
	if week := new(Seconds); week.Set("7d") != nil || *week != 604800 {
		t.Errorf("7d gives %d", *week)
	}
	for _, text := range []string{"", "0", "10", "1ms", "9s", "-10m", "168h1s", "soon"} {
		if got := Seconds(11); got.Set(text) == nil || got != 11 {
			t.Errorf("%q gives %d", text, got)
		}
	}
}
