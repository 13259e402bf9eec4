package statesync

import (
	"fmt"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
)

// A peer counts as differing while all its sessions exchange statements.
func TestLag(t *testing.T) {
	var c syncHistory
	if l := c.lagAt(time.Hour); l != (Lag{Last: -1}) {
		t.Errorf("the lag before any session is %+v, want only Last = -1", l)
	}
	const m = time.Minute
	for i := range 7 {
		c.recordSession("a", true, time.Duration(i)*m)
		c.recordSession("b", i%3 != 0, time.Duration(i)*m)
	}
	if l := c.lagAt(8 * m); l.Peers != 2 || l.Differ != 1 || l.For != 6*m || l.Last != 2*m {
		t.Errorf("%+v", l)
	}
	c.recordSession("a", false, 9*m)
	if l := c.lagAt(9 * m); l.Differ != 0 || l.For != 0 || l.Last != 0 {
		t.Errorf("the lag after a session without differences is %+v, want none", l)
	}
	for i := range 2 * maxCompared {
		c.recordSession(peer.ID(fmt.Sprint(i)), false, time.Hour)
	}
	if l := c.lagAt(time.Hour); l.Peers > maxCompared {
		t.Errorf("the history tracks %d peers, want at most maxCompared", l.Peers)
	}
}
