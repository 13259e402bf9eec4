package backups

import (
	"errors"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestOlderNodeGetsNoSchedule(t *testing.T) {
	n := clienttest.NewNode(t)
	c, i := n.Dial(), n.AddInstance("web")
	i.Desired.Replicas, i.Replicas = 1, []api.Replica{{Node: stmt.KeyOf(clienttest.NodeKey)}}
	n.RunReplica(i.ID)
	n.IsBelowFloor.Store(true)
	_, err := SetSchedule(t.Context(), c, i, ScheduleRequest{Place: place.Address{To: "nightly"}})
	if spec, _ := n.State.View().Instance(i.ID); !errors.Is(err, client.ErrOutdated) || spec.Backups.Seconds != 0 || len(n.State.View().Secrets(i.ID)) > 0 {
		t.Errorf("got %v, and the spec %+v", err, spec)
	}
}

func TestCredentialsStayWithTheirPlace(t *testing.T) {
	old := place.Address{To: "s3://one", Endpoint: "https://one.test", Region: "r", AccessKey: "a", SecretKey: "b"}
	newKeys := old
	newKeys.AccessKey, newKeys.SecretKey = "c", "d"
	for given, want := range map[place.Address]place.Address{
		{}:                               old,
		{To: old.To}:                     old,
		{AccessKey: "c", SecretKey: "d"}: newKeys,
		{To: "s3://two"}:                 {To: "s3://two"},
		{Endpoint: "https://two.test"}:   {To: old.To, Endpoint: "https://two.test"},
	} {
		if got := mergePlaces(old, given); got != want {
			t.Errorf("%#v gives %#v", given, got)
		}
	}
}
