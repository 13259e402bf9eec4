package phrase

import (
	"testing"

	"pgregory.net/rapid"
)

func TestEveryPrintedSizeIsAccepted(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := max(1, rapid.Uint64Max(1<<61).Draw(t, "size")>>rapid.IntRange(0, 60).Draw(t, "shift"))
		got, err := ParseSize(Bytes(n))
		if err != nil || max(got, n)-min(got, n) > n/19 {
			t.Fatalf("%d is printed as %s, and read as %d, %v", n, Bytes(n), got, err)
		}
	})
}

func TestParseSize(t *testing.T) {
	for text, want := range map[string]uint64{
		"8G": 8 << 30, "1 GiB": 1 << 30, " 512mb ": 512 << 20, "1.2 GiB": 1229 << 20, "010G": 10 << 30, "7 B": 7,
		"": 0, "8": 0, "0G": 0, "-1G": 0, "1.G": 0, "1,5G": 0, "1e3G": 0, "GiB": 0, "1 iB": 0, "5E": 0, "16E": 0,
	} {
		if got, err := ParseSize(text); got != want || (err != nil) != (want == 0) {
			t.Errorf("ParseSize(%q) = %d, %v; want %d", text, got, err, want)
		}
	}
}
