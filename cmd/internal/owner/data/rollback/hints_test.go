package rollback

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestRollbackHintsOnlyAMoveThatIsAllowed(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, db, lima, oslo := n.Dial(), n.AddInstance("db"), n.Join("lima", clienttest.NodeKey).Key, n.Join("oslo", clienttest.Key(31)).Key
	db.Replicas = []api.Replica{{Node: oslo}}
	db.Spec.Labels = map[string]string{nodelabel.Copies: nodelabel.CopiesKept}
	const move = "move the replica back, and run the command again: form move db/0 --to lima"
	for _, tt := range []struct {
		hosts []stmt.Key
		first string
	}{
		{nil, move},
		{[]stmt.Key{oslo, lima}, move},
		{[]stmt.Key{oslo, db.Owner}, "lima is no longer a host of db; first name it again: form update db --on oslo,me,lima"},
	} {
		db.Spec.Operators = tt.hosts
		var told *usererr.Error
		if err := checkDiskUsable(t.Context(), c, db, client.NodeDisk{Node: lima}, nil); !errors.As(err, &told) || told.Hints[0].String() != tt.first || !slices.Contains(advice.RenderAll(told.Hints, nil), move) {
			t.Errorf("with %d hosts: %v, %+v", len(tt.hosts), err, told)
		}
	}
}

func TestChangeOfHostsWarnsOfDisksThatStayBehind(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, db, lima, oslo := n.Dial(), n.AddInstance("db"), n.Join("lima", clienttest.NodeKey).Key, n.Join("oslo", clienttest.Key(31)).Key
	db.Replicas = []api.Replica{{Node: lima}}
	for _, tt := range []struct {
		disk  string
		hosts []stmt.Key
		warns bool
	}{{api.DiskAside, []stmt.Key{oslo}, true}, {api.DiskAside, []stmt.Key{oslo, lima}, false}, {api.DiskInUse, []stmt.Key{oslo}, false}} {
		n.DiskList.Store([]api.Disk{{State: tt.disk}})
		ctx, heard := clienttest.Listen(t)
		next, err := hosting.Load(ctx, c, appspec.Spec{Operators: tt.hosts})
		must(t, errors.Join(err, hosting.WarnDisksLeftBehind(ctx, c, db, next)))
		if got := strings.Join(heard.Texts(progress.TypeWarning), "\n"); strings.Contains(got, "earlier releases of db stay on lima") != tt.warns {
			t.Errorf("a disk that is %s, and %d hosts: %q", tt.disk, len(tt.hosts), got)
		}
	}
}
