package client

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
)

// A replica cannot move if every other node already runs its instance, and form says so.
func TestDrainSaysWhyAReplicaStays(t *testing.T) {
	t.Parallel()
	here, second, third := stmt.Key{1}, stmt.Key{2}, stmt.Key{3}
	nodes := []api.Node{{Key: here, Live: "alive"}, {Key: second, Live: "alive"}, {Key: third, Live: "alive"}}
	left := func(hosts ...stmt.Key) []remainingReplica {
		return []remainingReplica{{instance: "wide", replica: api.Replica{Slot: 2}, hosts: hosts}}
	}
	if got := whyNotMoved(left(here, second), nodes, here); got != "" {
		t.Errorf("whyNotMoved with a free node = %q, want no reason", got)
	}
	if got := whyNotMoved(left(here, second, third), nodes, here); !strings.Contains(got, "wide/2 cannot move, because every other node already runs that instance") {
		t.Errorf("whyNotMoved with no free node = %q, want the reason that the replica cannot move", got)
	}
}
