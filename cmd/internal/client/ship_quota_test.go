package client

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
)

func TestAPlanCountsTheCopiesThatItWantsAndThoseOfOtherInstances(t *testing.T) {
	t.Parallel()
	withTwoStandbys := func(id string) api.Instance {
		i := api.Instance{ID: id, Protection: []api.Protection{{Copies: make([]api.Copy, 2)}}}
		i.Spec.DiskBytes = 10 << 30
		return i
	}
	mine := []api.Instance{withTwoStandbys("other"), withTwoStandbys("next")}
	next := crdt.Spec{ID: "next", Replicas: 1, Replicate: "sync", DiskBytes: 3 << 30}
	for nodes, want := range map[int]uint64{1: 20, 2: 23, 9: 26} {
		if got := plannedCopiesDisk(mine, next, nodes) >> 30; got != want {
			t.Errorf("with %d nodes: %d GiB, want %d", nodes, got, want)
		}
	}
}
