package stmt

import (
	"strings"
	"testing"
)

// A map key is accepted exactly if it is a canonical text, whatever its head and length.
func TestKeysAreCheckedAsTexts(t *testing.T) {
	for head := range 256 {
		for _, fill := range []string{"a", "é", "a\x80", "\x01", "\x18"} {
			for n := range 34 {
				b := append([]byte{byte(head)}, strings.Repeat(fill, n)...)
				text, end, err := checkKey(b, 0)
				wantEnd, wantErr := checkValue(b, 0, 0)
				if good := wantErr == nil && head>>5 == majorText; good != (err == nil) {
					t.Fatalf("%x: got %v, want acceptance: %v", b, err, good)
				}
				if want, _ := Text(b[:wantEnd]); err == nil && (string(text) != want || end != wantEnd) {
					t.Fatalf("%x: got %q up to %d, want %q up to %d", b, text, end, want, wantEnd)
				}
			}
		}
	}
}

func TestCountContents(t *testing.T) {
	b := must(Marshal(map[string]any{"a": 1, "list": []any{"", 2, map[string]any{}}, "map": map[string]any{"k": []byte{0xa0}}, "z": "text"}))
	if got, want := CountContents(b), (Contents{Maps: 2, Others: 4}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
