package client

import (
	"slices"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestAReplicaThatNoNodeRunsStillHasItsData(t *testing.T) {
	t.Parallel()
	i := api.Instance{
		Desired: api.Desired{Replicas: 4}, Replicas: []api.Replica{{Slot: 0}},
		Protection: []api.Protection{{Slot: 0, Holder: stmt.Key{1}}, {Slot: 2, Holder: stmt.Key{1}}, {Slot: 3}},
	}
	idle := findIdleSlots(i, []NodeDisk{{Slot: 1, State: api.DiskAside, HasData: true}})
	if !slices.Equal(idle, []int{1, 2}) || !(DiskSurvey{Idle: idle}).HasData() {
		t.Errorf("got the slots %v, want one with a disk that is set aside, and one with copies", idle)
	}
}
