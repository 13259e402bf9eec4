package p2p

import (
	"strconv"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
)

// sendHello records each refusal twice: before and after it has read the code.
func TestRepeatedRefusalKeepsTheOthersInAFullTable(t *testing.T) {
	var n Node
	for i := range maxFailures {
		p := peer.ID(strconv.Itoa(i))
		for range 2 {
			n.refusals.record(p, &RefusedError{Peer: p, Reason: "not a member"})
		}
	}
	if got := len(n.RefusalReasons()); got != maxFailures {
		t.Errorf("%d reasons, want %d", got, maxFailures)
	}
}
