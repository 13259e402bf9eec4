package client

import (
	"slices"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
)

func TestAReplicaThatNoNodeRunsStillHasItsData(t *testing.T) {
	t.Parallel()
	i := api.Instance{
		Desired: api.Desired{Replicas: 4}, Replicas: []api.Replica{{Slot: 0}},
		Protection: []api.Protection{{Slot: 0, Holder: stmt.Key{1}}, {Slot: 2, Holder: stmt.Key{1}}, {Slot: 3}},
	}
	idle := findIdleSlots(i, []NodeDisk{{Disk: api.Disk{Slot: 1, State: api.DiskAside, HasData: true}}})
	if !slices.Equal(idle, []int{1, 2}) || !(DiskSurvey{Idle: idle}).HasData() {
		t.Errorf("got the slots %v, want one with a disk that is set aside, and one with copies", idle)
	}
}

func TestAKeyForAnotherAppIsRefusedInsteadOfSeeingNoDisks(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c, i := n.dial(), n.addInstance("web")
	n.addInstance("other")
	must(t, c.SetDevice(t.Context(), crdt.Device{Key: stmt.KeyOf(testKey(7)), May: "deploy:other"}))
	if _, err := n.dialAs(testKey(7)).Disks(t.Context(), i); ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("got %v, want a refusal", err)
	}
}
