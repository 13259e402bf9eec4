package clip

import (
	"strings"
	"testing"
	"unicode/utf8"
)

func TestATextIsCutBetweenWords(t *testing.T) {
	const text = "cannot open database"
	long := strings.Repeat("x", 40)
	for _, c := range []struct {
		text       string
		n          int
		start, end string
	}{
		{text, 20, text, text},
		{text, 19, "cannot open…", "…open database"},
		{text, 14, "cannot open…", "…database"},
		{text, 11, "cannot…", "…database"},
		{text, 3, "…", "…"},
		{text, 2, "", ""},
		{"éééé", 6, "é…", "…é"},
		{"a " + long + long + " b", 45, "a " + long + "…", "…" + long + " b"},
	} {
		if start, end := KeepStart(c.text, c.n), KeepEnd(c.text, c.n); start != c.start || end != c.end {
			t.Errorf("%q in %d bytes: got %q and %q, want %q and %q", c.text, c.n, start, end, c.start, c.end)
		}
	}
}

func FuzzAResultFits(f *testing.F) {
	f.Add("é é é é", 7)
	f.Add("", -1)
	f.Fuzz(func(t *testing.T, text string, n int) {
		for _, got := range []string{KeepStart(text, n), KeepEnd(text, n)} {
			if len(got) > max(n, 0) || utf8.ValidString(text) && !utf8.ValidString(got) {
				t.Errorf("got %q", got)
			}
		}
	})
}
