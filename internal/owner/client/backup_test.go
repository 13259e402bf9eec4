package client

import (
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
)

func TestVolumesAreOnTheNewHolderWhileTheFormerOneStillHasItsClaim(t *testing.T) {
	former, holder := stmt.Key{1}, stmt.Key{2}
	i := api.Instance{
		Replicas:   []api.Replica{{Node: former, Phase: string(crdt.ClaimRunning)}, {Node: holder, Phase: string(crdt.ClaimRunning)}},
		Protection: []api.Protection{{Holder: holder}},
	}
	if r, err := new(Client).volumeReplica(t.Context(), i, 0); err != nil || r.Node != holder {
		t.Errorf("the volumes are on %v: %v", r.Node, err)
	}
}
