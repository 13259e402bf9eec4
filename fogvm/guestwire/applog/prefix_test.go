package applog

import (
	"fmt"
	"strings"
	"testing"
)

func TestLinesOfServicesDoNotMix(t *testing.T) {
	out := NewBuffer(1 << 20)
	a, b := &LinePrefixer{Prefix: "a | ", Out: out}, &LinePrefixer{Prefix: "b | ", Out: out}
	long := strings.Repeat("x", maxPrefixedLine)
	fmt.Fprint(a, "one\ntw")
	fmt.Fprint(b, long+"y\n\n")
	fmt.Fprint(a, "o\nend")
	a.Flush()
	if got, want := string(out.buf), "a | one\nb | "+long+"\nb | y\nb | \na | two\na | end\n"; got != want {
		t.Errorf("got %q", strings.ReplaceAll(got, long, "LONG"))
	}
}
