package logs

import (
	"fmt"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/stmt"
)

// A change that several nodes recorded is printed once. Each node's own actions are all printed.
func TestEventsOfSeveralNodesArePrintedOnce(t *testing.T) {
	t.Parallel()
	at := time.Unix(1e9, 0)
	var p eventReader
	for _, tt := range []struct {
		after time.Duration
		slot  int
		text  string
		again bool
	}{
		{0, -1, "n1 heard that its owner deleted web", false},
		{time.Second, -1, "n2 heard that its owner deleted web", true},
		{time.Second, -1, "n2 heard that its owner changed web: 3 replicas (was 2)", false},
		{time.Minute, -1, "n3 heard that its owner deleted web", false},
		{time.Minute, 0, "n1 gave up web/0", false},
		{time.Minute, 0, "n2 gave up web/0", false},
	} {
		if got := p.isDuplicate(history.PastEvent{Time: at.Add(tt.after), Instance: "a", Slot: tt.slot, Text: tt.text}); got != tt.again {
			t.Errorf("%s: repeated %v, want %v", tt.text, got, tt.again)
		}
	}
}

func TestTakeoverIsPrintedOnce(t *testing.T) {
	t.Parallel()
	var p eventReader
	for i, tt := range []struct {
		node  byte
		slot  int
		again bool
	}{{1, 0, false}, {1, 0, true}, {1, 1, false}, {2, 0, false}} {
		e := history.PastEvent{Kind: "took-over", Node: stmt.Key{tt.node}, Instance: "a", Slot: tt.slot, Text: fmt.Sprint("after ", i)}
		if got := p.isDuplicate(e); got != tt.again {
			t.Errorf("%+v: repeated %v", tt, got)
		}
	}
}
