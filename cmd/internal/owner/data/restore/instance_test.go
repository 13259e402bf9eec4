package restore

import (
	"slices"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
)

func TestOnlyReplicasThatRunWaitForABackup(t *testing.T) {
	for _, tc := range []struct {
		name     string
		spec     appspec.Spec
		scaledTo int
		want     []int
	}{
		{"three replicas", appspec.Spec{Replicas: 3}, 3, []int{1, 2}},
		{"scaled down since", appspec.Spec{Replicas: 3}, 2, []int{1}},
		{"fenced, with two standbys", appspec.Spec{Replicas: 3, Partition: appspec.PartitionFence}, 3, nil},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := tc.spec
			s.Restores = map[int]appspec.Restore{0: {ID: "from-the-backup"}}
			holdOtherReplicas(&s)
			s.Replicas = tc.scaledTo
			if got := waitingSlots(s); !slices.Equal(got, tc.want) {
				t.Errorf("slots %v wait, want %v", got, tc.want)
			}
		})
	}
}
