package client

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

func TestRollbackHintsOnlyAMoveThatIsAllowed(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c, db, lima, oslo := n.dial(), n.addInstance("db"), n.join("lima", nodeKey, false).key, n.join("oslo", testKey(31), false).key
	db.Replicas = []api.Replica{{Node: oslo}}
	db.Spec.Labels = map[string]string{plan.CopiesLabel: plan.CopiesKept}
	const move = "move the replica back, and run the command again: form manage move db/0 --to lima"
	for _, tt := range []struct {
		hosts []stmt.Key
		first string
	}{
		{nil, move},
		{[]stmt.Key{oslo, lima}, move},
		{[]stmt.Key{oslo, db.Owner}, "lima is no longer a host of db; first name it again: form manage update db --on oslo,me,lima"},
	} {
		db.Spec.Operators = tt.hosts
		var told *usererr.Error
		if err := c.checkDiskUsable(t.Context(), db, NodeDisk{Node: lima}, nil); !errors.As(err, &told) || told.Hints[0] != tt.first || !slices.Contains(told.Hints, move) {
			t.Errorf("with %d hosts: %v, %+v", len(tt.hosts), err, told)
		}
	}
}

func TestChangeOfHostsWarnsOfDisksThatStayBehind(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c, db, lima, oslo := n.dial(), n.addInstance("db"), n.join("lima", nodeKey, false).key, n.join("oslo", testKey(31), false).key
	db.Replicas = []api.Replica{{Node: lima}}
	for _, tt := range []struct {
		disk  string
		hosts []stmt.Key
		warns bool
	}{{api.DiskAside, []stmt.Key{oslo}, true}, {api.DiskAside, []stmt.Key{oslo, lima}, false}, {api.DiskInUse, []stmt.Key{oslo}, false}} {
		n.disks.Store([]api.Disk{{State: tt.disk}})
		ctx, heard := listen(t)
		next, err := c.listHosts(ctx, crdt.Spec{Operators: tt.hosts})
		must(t, errors.Join(err, c.warnDisksLeftBehind(ctx, db, next)))
		if got := strings.Join(heard.texts(progress.TypeWarning), "\n"); strings.Contains(got, "earlier releases of db stay on lima") != tt.warns {
			t.Errorf("a disk that is %s, and %d hosts: %q", tt.disk, len(tt.hosts), got)
		}
	}
}
