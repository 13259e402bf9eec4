package copies_test

import (
	"testing"
	"testing/synctest"
)

// The worker and the part's loop both try to found the data, so the test needs many rounds to meet each order.
func TestFoundingEndsNoVM(t *testing.T) {
	t.Parallel()
	for round := range 300 {
		synctest.Test(t, func(t *testing.T) {
			a := newSwarm(t, 1).nodes[0]
			a.found(a.wantToHold())
			synctest.Wait()
			if _, vm := a.current(); vm == nil {
				t.Fatalf("round %d: the node has taken the data over from itself", round)
			}
		})
	}
}
