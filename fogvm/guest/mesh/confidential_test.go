package mesh

import (
	"log/slog"
	"testing"

	"github.com/formthefog/formation/crdt"
)

func TestConfidentialGuestAdmitsOnlyPeersThatNoHostCanPoseAs(t *testing.T) {
	w := newWorld(t)
	create := func(name string, grant *crdt.Grant) string {
		id, raws, err := w.olga.Create(crdt.Spec{Name: name, Replicas: 1, Grant: grant})
		w.publishAll(raws, err)
		return id
	}
	pin := w.pin()
	pin.Instance = create("vault", &crdt.Grant{Time: 1, PlainPeers: []string{"app"}})
	hidden, simulated := create("hidden", &crdt.Grant{Time: 1}), create("simulated", &crdt.Grant{Time: 1, Simulated: true})
	v := NewVerifier(pin)
	v.guarded = true
	old := w.host.MeshStatements(pub("olga"))
	w.round(v)
	if view := v.currentView(); len(view.Claims(w.id)) != 2 || !admitsPeer(view.View, pin.Instance, hidden) || admitsPeer(view.View, pin.Instance, simulated) {
		t.Error("want the named instance and the confidential one, but not the simulated one")
	}

	// The owner drops the name. The gate knows that, and the host replays the old statements.
	w.publishAll(w.olga.Set(pin.Instance, func(s *crdt.Spec) { s.Grant = &crdt.Grant{Key: s.Grant.Key, Time: 2} }))
	m := New(Config{Log: slog.New(slog.DiscardHandler)})
	m.Learn(w.host.OwnerStatements(pub("olga")))
	m.applyLearned(v)
	for _, raw := range old {
		_ = v.Tell(raw) // it may be refused as outdated
	}
	if v.End(false); len(v.currentView().Claims(w.id)) > 0 {
		t.Error("the ordinary instance is still a peer")
	}
}
