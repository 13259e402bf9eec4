package quota

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
)

func TestPredict(t *testing.T) {
	// db has 10 GiB and two standbys, although its spec asks for 4 GiB.
	db := api.Instance{ID: "db", Name: "db", Replicas: []api.Replica{{DiskBytes: 10 << 30}}, Protection: []api.Protection{{Copies: make([]api.Copy, 2), Wanted: 2}}}
	db.Spec.DiskBytes, db.Desired.Replicas = 4<<30, 1
	for _, tt := range []struct {
		what, id, mode     string
		size, limit, needs uint64 // GiB
		nodes              int
		fewer              string
	}{
		{"room for all", "", "sync", 2, 36, 22, 3, ""},
		{"no node for a further standby", "", "sync", 2, 34, 22, 2, ""},
		{"no room for it", "", "sync", 2, 34, 22, 3, "app will have 1 of 2 standbys"},
		{"another instance loses its second standby", "", "off", 2, 30, 22, 3, "db will have 1 of 2 standbys"},
		{"but not its last", "", "sync", 6, 30, 26, 3, "db will have 1 of 2 standbys; app will have no standby, so the death of its node would lose its data"},
		{"growth needs room on the last standby", "db", "sync", 12, 30, 24, 3, "app will have 1 of 2 standbys"},
		{"unless copies are off", "db", "off", 12, 30, 12, 3, ""},
		{"a release that does not grow needs only its spec's size", "db", "sync", 5, 30, 5, 3, ""},
	} {
		next := appspec.Spec{ID: tt.id, Name: "app", Replicas: 1, Replicate: tt.mode, DiskBytes: tt.size << 30}
		e := Predict(tt.limit<<30, []api.Instance{db}, next, tt.nodes)
		if fewer := strings.Join(e.FewerCopies, "; "); e.Needs.Disk != tt.needs<<30 || fewer != tt.fewer {
			t.Errorf("%s: %d GiB and %q, want %d and %q", tt.what, e.Needs.Disk>>30, fewer, tt.needs, tt.fewer)
		}
	}
}
