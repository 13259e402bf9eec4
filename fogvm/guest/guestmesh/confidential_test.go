package guestmesh

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/store/run"
)

func TestConfidentialGuestAdmitsOnlyPeersThatNoHostCanPoseAs(t *testing.T) {
	w := newWorld(t)
	create := func(name string, grant *appspec.Grant) string {
		id, raws, err := w.olga.Create(appspec.Spec{Name: name, Replicas: 1, Grant: grant})
		w.publishAll(raws, err)
		return id
	}
	pin := w.pin()
	pin.Instance = create("vault", &appspec.Grant{Time: 1, PlainPeers: []string{"app"}})
	hidden, simulated := create("hidden", &appspec.Grant{Time: 1}), create("simulated", &appspec.Grant{Time: 1, Simulated: true})
	v := NewVerifier(pin)
	v.confidential = true
	old := w.host.MeshStatements(pub("olga"))
	w.round(v)
	if view := v.currentView(); len(view.Claims(w.id)) != 2 || !admitsPeer(view.View, pin.Instance, hidden) || admitsPeer(view.View, pin.Instance, simulated) {
		t.Error("want the named instance and the confidential one, but not the simulated one")
	}

	// The owner drops the name. The gate knows that, and the host replays the old statements.
	w.publishAll(w.olga.Set(pin.Instance, func(s *appspec.Spec) { s.Grant = &appspec.Grant{Key: s.Grant.Key, Time: 2} }))
	m := New(Config{Log: slog.New(slog.DiscardHandler)})
	m.Learn(w.host.OwnerStatements(pub("olga")))
	m.applyLearned(v)
	for _, raw := range old {
		_ = v.Tell(raw) // it may be refused as outdated
	}
	v.End(false)
	if len(v.currentView().Claims(w.id)) > 0 {
		t.Error("the ordinary instance is still a peer")
	}
}

func TestConfidentialGuestLogsEachRefusedInstanceOnce(t *testing.T) {
	w := newWorld(t)
	create := func(name string, grant *appspec.Grant) string {
		id, raws, err := w.olga.Create(appspec.Spec{Name: name, Replicas: 1, Grant: grant})
		w.publishAll(raws, err)
		return id
	}
	cfg := w.config()
	cfg.Instance, cfg.Confidential = create("vault", &appspec.Grant{Time: 1, PlainPeers: []string{"named"}}), run.ConfidentialOn
	b := boot(t, t.TempDir(), cfg)
	check(t, b.err)
	var log strings.Builder
	b.LogRefusals(&log)
	expect := func(names string) {
		t.Helper()
		b.sendRound(w.host.MeshStatements(pub("olga")))
		want := ""
		if names != "" {
			want = "[no connections to or from " + names + ": a host could pose as an unprotected instance. To allow one: form update vault --plain-peer NAME]\n"
		}
		if log.String() != want {
			t.Errorf("the log has %q, want %q", &log, want)
		}
		log.Reset()
	}
	expect("app")
	create("named", nil)
	create("hidden", &appspec.Grant{Time: 1})
	expect("")
	for _, name := range strings.Fields("g f e d c b a") {
		create(name, nil)
	}
	expect("a, b, c, d, e and 2 more")
	w.publishAll(w.olga.Set(cfg.Instance, func(s *appspec.Spec) { s.Grant = &appspec.Grant{Key: s.Grant.Key, Time: 2} }))
	expect("named")
}
