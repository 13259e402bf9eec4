package restore

import (
	"slices"
	"testing"

	"github.com/formthefog/formation/crdt"
)

func TestOnlyReplicasThatRunWaitForABackup(t *testing.T) {
	for _, tc := range []struct {
		name     string
		spec     crdt.Spec
		scaledTo int
		want     []int
	}{
		{"three replicas", crdt.Spec{Replicas: 3}, 3, []int{1, 2}},
		{"scaled down since", crdt.Spec{Replicas: 3}, 2, []int{1}},
		{"fenced, with two standbys", crdt.Spec{Replicas: 3, Partition: crdt.PartitionFence}, 3, nil},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := tc.spec
			s.Restores = map[int]crdt.Restore{0: {ID: "from-the-backup"}}
			holdOtherReplicas(&s)
			s.Replicas = tc.scaledTo
			if got := waitingSlots(s); !slices.Equal(got, tc.want) {
				t.Errorf("slots %v wait, want %v", got, tc.want)
			}
		})
	}
}
