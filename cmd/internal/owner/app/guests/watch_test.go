package guests

import (
	"errors"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestConnectionDetectsThatItsVMIsGone(t *testing.T) {
	t.Parallel()
	at := func(sec int64) *time.Time { t := time.Unix(sec, 0); return &t }
	key := func(s string) *string { return &s }
	here, there := stmt.Key{1}, stmt.Key{2}
	was := api.Replica{Node: here, Live: "alive", StartedAt: at(1), MeshKey: key("a")}
	with := func(change func(*api.Replica)) []api.Replica {
		r := was
		change(&r)
		return []api.Replica{{Node: here, Slot: 1, Live: "dead"}, r}
	}
	for _, c := range []struct {
		name         string
		now          []api.Replica
		stream, mesh error
	}{
		{"nothing has changed", with(func(*api.Replica) {}), nil, nil},
		{"the replica is no longer ready", with(func(r *api.Replica) { r.Ready, r.Phase = false, "unhealthy" }), nil, nil},
		{"the node is suspected", with(func(r *api.Replica) { r.Live = "suspect" }), nil, nil},
		{"the node is dead", with(func(r *api.Replica) { r.Live = "dead" }), ErrHostDead, ErrHostDead},
		{"a new VM has started", with(func(r *api.Replica) { r.StartedAt = at(2) }), ErrRestarted, ErrRestarted},
		{"the guest has another key", with(func(r *api.Replica) { r.MeshKey = key("b") }), nil, ErrRestarted},
		{"the guest's key is temporarily unknown", with(func(r *api.Replica) { r.MeshKey = nil }), nil, nil},
		// A draining replica serves its connections until it stops.
		{"a release begins", with(func(r *api.Replica) { r.StartedAt, r.Phase = nil, "launching" }), nil, nil},
		{"the VM has stopped", with(func(r *api.Replica) { r.StartedAt, r.MeshKey = nil, nil }), nil, ErrStopped},
		{"the replica moved to another node", []api.Replica{{Node: there, Live: "alive"}}, nil, ErrStopped},
		{"the VM moved with its memory", with(func(r *api.Replica) { r.Node = there }), nil, nil},
		{"its new node has yet to publish the key", with(func(r *api.Replica) { r.Node, r.MeshKey = there, nil }), nil, nil},
		{"its new node is dead", with(func(r *api.Replica) { r.Node, r.Live = there, "dead" }), nil, ErrStopped},
		{"another VM started there in the same second", with(func(r *api.Replica) { r.Node, r.MeshKey = there, key("b") }), nil, ErrStopped},
		{"the instance is deleted", nil, nil, ErrStopped},
	} {
		i := api.Instance{Replicas: c.now}
		if err := (&Conn{Replica: was}).checkAlive(i); !errors.Is(err, c.stream) {
			t.Errorf("%s: a connection through the host: %v, want %v", c.name, err, c.stream)
		}
		if err := (&Conn{Replica: was, Mesh: true}).checkAlive(i); !errors.Is(err, c.mesh) {
			t.Errorf("%s: a connection over the mesh: %v, want %v", c.name, err, c.mesh)
		}
	}
}
