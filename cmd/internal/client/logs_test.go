package client

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/history"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestOnlyPossibleHostsMayHaveEarlierLines(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c, i := n.dial(), n.addInstance("solo")
	named, former := n.join("named", testKey(6), false).key, stmt.KeyOf(testKey(7))
	i.Spec.Operators = []stmt.Key{named}
	n.past.Store([]history.PastEvent{{Kind: history.KindReplicaMoved, Instance: i.ID, Owner: i.Owner, Before: []stmt.Key{former}, After: []stmt.Key{named}}})
	mayHaveRun := c.findPossibleHosts(t.Context(), i)
	for key, want := range map[stmt.Key]bool{named: true, former: true, stmt.KeyOf(testKey(8)): false} {
		if got := mayHaveRun(api.Node{Key: key}); got != want {
			t.Errorf("node %s: got %v, want %v", key, got, want)
		}
	}
}
