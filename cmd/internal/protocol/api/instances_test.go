package api

import (
	"context"
	"encoding/json"
	"net/http"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestInstanceJSONIsTheContract(t *testing.T) {
	f, c, url := serve(t, Caller{Peer: "p"})
	_, id := f.create(key(1))
	inst, err := c.Instance(context.Background(), id)
	if err != nil {
		t.Fatal(err)
	}
	if inst.Name != "web" || inst.Owner != stmt.KeyOf(key(1)) || inst.Status != StatusPending || inst.Reason != "why" || inst.Desired.Replicas != 2 {
		t.Errorf("%+v", inst)
	}
	res, err := http.Get(url + "/v1/instances")
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	var list []map[string]any
	if err := json.NewDecoder(res.Body).Decode(&list); err != nil || len(list) != 1 {
		t.Fatal(list, err)
	}
	for _, k := range []string{"id", "name", "owner", "pack", "generation", "status", "reason", "desired", "replicas"} {
		if _, ok := list[0][k]; !ok {
			t.Errorf("no %q", k)
		}
	}
	if _, ok := list[0]["replicas"].([]any); !ok {
		t.Errorf("replicas is not an array: %v", list[0]["replicas"])
	}
}

// A dead node's claim is shown as unhealthy until another node has the slot.
func TestReplicasOfDeadNodes(t *testing.T) {
	f, _, _ := serve(t, Caller{})
	_, id := f.create(key(1))
	s := &server{State: f, Placement: deadly{f, stmt.KeyOf(key(11))}}
	f.claim(key(11), crdt.Claim{Instance: id, Slot: 0, Generation: 1, Phase: crdt.ClaimRunning, Ready: true, StartedAt: 1700000000})
	spec, _ := f.View().Instance(id)
	got := s.visibleReplicas(f.View(), spec)
	if len(got) != 1 || got[0].Phase != "unhealthy" || got[0].Ready || got[0].StartedAt == nil || got[0].Address != nil {
		t.Errorf("alone: %+v", got)
	}
	f.claim(key(12), crdt.Claim{Instance: id, Slot: 0, Generation: 2, Phase: crdt.ClaimRunning, Ready: true})
	got = s.visibleReplicas(f.View(), spec)
	if len(got) != 1 || got[0].Node != stmt.KeyOf(key(12)) || !got[0].Ready {
		t.Errorf("taken over: %+v", got)
	}
}

type deadly struct {
	*fake
	key stmt.Key
}

func (d deadly) Live(k stmt.Key) string {
	if k == d.key {
		return "dead"
	}
	return "alive"
}
