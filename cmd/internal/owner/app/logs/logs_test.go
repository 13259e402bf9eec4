package logs

import (
	"slices"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestOnlyPossibleHostsMayHaveEarlierLines(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, i := n.Dial(), n.AddInstance("solo")
	named, former := n.Join("named", clienttest.Key(6)).Key, stmt.KeyOf(clienttest.Key(7))
	i.Spec.Operators = []stmt.Key{named}
	n.Past.Store([]history.PastEvent{{Kind: history.KindReplicaMoved, Instance: i.ID, Owner: i.Owner, Before: []stmt.Key{former}, After: []stmt.Key{named}}})
	mayHaveRun := findPossibleHosts(t.Context(), c, i)
	for key, want := range map[stmt.Key]bool{named: true, former: true, stmt.KeyOf(clienttest.Key(8)): false} {
		if got := mayHaveRun(api.Node{Key: key}); got != want {
			t.Errorf("node %s: got %v, want %v", key, got, want)
		}
	}
}

func TestLogsNameAFormerHostThatIsDead(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, i := n.Dial(), n.AddInstance("solo")
	former, other := n.Join("former", clienttest.Key(6)).Key, n.Join("other", clienttest.Key(7)).Key
	n.Past.Store([]history.PastEvent{{Kind: history.KindReplicaMoved, Instance: i.ID, Owner: i.Owner, Before: []stmt.Key{former}}})
	n.Dead.Store(former, true)
	n.Dead.Store(other, true)
	ctx, heard := clienttest.Listen(t)
	readLeftLogs(ctx, c, i, api.LogOptions{})
	if said := heard.Texts(progress.TypeNote); !slices.Equal(said, []string{"node former may have earlier lines: it does not answer"}) {
		t.Errorf("the notes are %q", said)
	}
}
