package explain_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

// Electorates lists dead voters and voters that are not nodes of the network. It skips instances
// that are stopped or have no voters.
func TestElectorates(t *testing.T) {
	key := func(n ...byte) (out []stmt.Key) {
		for _, n := range n {
			out = append(out, stmt.Key{n})
		}
		return out
	}
	w := world.World{Dead: map[stmt.Key]time.Duration{{2}: 0, {3}: 0, {9}: 0}}
	for _, k := range key(1, 2, 3, 4, 5) {
		w.Nodes = append(w.Nodes, crdt.Node{Key: k})
	}
	w.Instances = []appspec.Spec{
		{ID: "all", Partition: appspec.PartitionFence, Voters: key(1, 4, 5)},
		{ID: "few", Partition: appspec.PartitionStopMinority, Voters: key(4, 9, 2)},
		{ID: "keep", Voters: key(2, 3, 9)},
		{ID: "most", Partition: appspec.PartitionFence, Voters: key(1, 4, 3)},
		{ID: "none", Partition: appspec.PartitionFence},
		{
			ID:        "stopped",
			Partition: appspec.PartitionFence,
			Voters:    key(9),
			Phase:     appspec.PhaseStopped,
		},
	}
	var got []string
	for _, e := range explain.Electorates(w) {
		got = append(got, fmt.Sprintf("%s: dead %v, gone %v, lost %v", e.Spec.ID, e.Dead, e.Gone, e.Lost()))
	}
	want := []string{
		"all: dead [], gone [], lost false",
		fmt.Sprintf("few: dead %v, gone %v, lost true", key(2), key(9)),
		fmt.Sprintf("most: dead %v, gone [], lost false", key(3)),
		"none: dead [], gone [], lost true",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got\n%q\nwant\n%q", got, want)
	}
}
