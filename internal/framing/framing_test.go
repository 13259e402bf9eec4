package framing

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

func TestWriteSendsOnlyWhatFits(t *testing.T) {
	var b bytes.Buffer
	fits, exceeds := Write(&b, 2, json.Marshal, 12), Write(&b, 2, json.Marshal, 123)
	if fits != nil || exceeds == nil || b.String() != "\x00\x00\x00\x0212" {
		t.Errorf("sent %q: %v, %v", &b, fits, exceeds)
	}
}

func TestReadTakesOneWholeMessage(t *testing.T) {
	for stream, want := range map[string]string{
		"\x00\x00\x00\x02123": "12, 1 left: <nil>",
		"":                    "0, 0 left: EOF",
		"\x00\x00":            "0, 0 left: unexpected EOF",
		"\x00\x00\x00\x021":   "0, 0 left: unexpected EOF",
		"\x00\x00\x00\x001":   "0, 1 left: unexpected EOF",
		"\x00\x00\x00\x03123": "0, 3 left: a message of 3 bytes; at most 2 are allowed",
	} {
		r, n := strings.NewReader(stream), 0
		err := Read(r, 2, json.Unmarshal, &n)
		if got := fmt.Sprintf("%d, %d left: %v", n, r.Len(), err); got != want {
			t.Errorf("%q: got %s, want %s", stream, got, want)
		}
	}
}
