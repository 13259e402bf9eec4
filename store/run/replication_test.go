package run

import (
	"strings"
	"testing"
)

func TestParseReplication(t *testing.T) {
	for text, want := range map[string]Replication{
		"sync": {Mode: "sync"}, "OFF": {Mode: "off"}, "strict copies=5": {"strict", 5}, " async,Copies=2": {"async", 2},
	} {
		got, err := ParseReplication(text)
		again, _ := ParseReplication(got.String())
		if got != want || again != want || err != nil {
			t.Errorf("%q: got %v, %v", text, got, err)
		}
	}
	for text, want := range map[string]string{
		"": "missing", "on": "unknown", "copies=3": "unknown", "sync 3": "only copies=N", "sync copies=2 copies=3": "only copies=N",
		"sync copies=0": "from 2 to 5", "sync copies=1": "from 2 to 5", "sync copies=6": "from 2 to 5", "sync copies=x": "from 2 to 5",
		"off copies=2": "omit copies=2",
	} {
		if _, err := ParseReplication(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}
