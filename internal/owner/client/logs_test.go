package client

import (
	"slices"
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/history"
	"github.com/formthefog/formation/internal/text/progress"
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

func TestLogsNameAFormerHostThatIsDead(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c, i := n.dial(), n.addInstance("solo")
	former, other := n.join("former", testKey(6), false).key, n.join("other", testKey(7), false).key
	n.past.Store([]history.PastEvent{{Kind: history.KindReplicaMoved, Instance: i.ID, Owner: i.Owner, Before: []stmt.Key{former}}})
	n.dead.Store(former, true)
	n.dead.Store(other, true)
	ctx, heard := listen(t)
	c.readLeftLogs(ctx, i, api.LogOptions{})
	if said := heard.texts(progress.TypeNote); !slices.Equal(said, []string{"node former may have earlier lines: it does not answer"}) {
		t.Errorf("the notes are %q", said)
	}
}
