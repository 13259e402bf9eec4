package doctor

import (
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestCopiesAreMissingOnlyIfTheNetworkHasNodesForThem(t *testing.T) {
	holder, standby := stmt.Key{1}, stmt.Key{2}
	for name, one := range map[string]struct {
		nodes  int
		state  crdt.CopyState // of the one standby
		dead   bool
		loss   world.Loss
		doctor string
	}{
		"one node":                   {nodes: 1, loss: world.LossEverything, doctor: "ok no second node"},
		"two nodes in step":          {nodes: 2, state: crdt.CopyInStep, loss: world.LossNothing, doctor: "ok the copies of 1 replica are in step"},
		"a third node has no copy":   {nodes: 3, state: crdt.CopyInStep, loss: world.LossNothing, doctor: "warn db/0 (id): 1 of 2 standbys"},
		"the only standby is behind": {nodes: 2, state: crdt.CopyBehind, loss: world.LossSinceTime, doctor: "warn db/0 (id): 0 of 2 standbys"},
		"the only standby is dead":   {nodes: 2, state: crdt.CopyInStep, dead: true, loss: world.LossEverything, doctor: "warn db/0 (id): 0 of 2 standbys"},
	} {
		own := &crdt.Copy{Origin: 1, Epoch: 1, Holder: holder, Holds: true}
		parts := []crdt.Claim{{Node: holder, Instance: "id", Phase: crdt.ClaimRunning, Copy: own}}
		if one.state != "" {
			own.Peers = []crdt.CopyPeer{{Node: standby, State: one.state, BehindBytes: 5}}
			parts = append(parts, crdt.Claim{Node: standby, Instance: "id", CopyOnly: true, Copy: &crdt.Copy{Origin: 1, HasCopy: true, Whole: true}})
		}
		w := world.World{
			Instances: []appspec.Spec{{ID: "id", Name: "db", Replicas: 1, Replicate: appspec.ReplicateSync}},
			Claims:    map[string][]crdt.Claim{"id": parts[:1]}, Copies: map[string][]crdt.Claim{"id": parts},
			MayRun: func(*appspec.Spec, stmt.Key) bool { return true },
		}
		for n := range one.nodes {
			w.Nodes = append(w.Nodes, crdt.Node{Key: stmt.Key{byte(n + 1)}, Labels: map[string]string{nodelabel.Copies: nodelabel.CopiesKept}})
		}
		if one.dead {
			w.Dead = map[stmt.Key]time.Duration{standby: time.Second}
		}
		census := CountCopies(w)
		check, ok := copiesCheck(census)
		if !ok || !strings.HasPrefix(check.State+" "+check.Detail, one.doctor) || census.ByLoss[one.loss] != 1 || census.BehindBytes != 5*uint64(len(own.Peers)) {
			t.Errorf("%s: got %+v from %+v", name, check, census)
		}
	}
}
