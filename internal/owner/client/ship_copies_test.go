package client

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/internal/backups/backup"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
)

func expectCopies(t *testing.T, when string, s crdt.Spec, want string) {
	t.Helper()
	if got := copiesOf(s).String(); got != want || (s.Labels[plan.CopiesLabel] != "") != s.HasCopies() {
		t.Errorf("%s: the copies are %q with the labels %v, want %q", when, got, s.Labels, want)
	}
}

func TestTheLastChoiceOfCopiesStays(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.join("a", nodeKey, false)
	n.join("b", testKey(10), false)
	c := n.dial()
	for at, step := range []struct{ name, written, flag, want, notice string }{
		{"the Formfile chooses", "sync copies=4", "", "sync copies=4", ""},
		{"a flag changes the mode alone", "sync copies=4", "async", "async copies=4", ""},
		{"a ship with the same instruction", "sync copies=4", "", "async copies=4", "keeps --replicate async,copies=4"},
		{"another instruction", "strict", "", "strict", ""},
		{"no instruction", "", "", "strict", ""},
		{"the flag wins over the instruction", "sync", "off", "off", "delete their copies"},
		{"and still does", "sync", "", "off", "keeps --replicate off"},
	} {
		p := planShip(t, c, ShipRequest{Pack: putDatabase(t, c, fmt.Sprint(at), step.written), Settings: Settings{Replicate: replication(t, step.flag)}})
		_, err := c.Apply(t.Context(), p)
		must(t, err)
		expectCopies(t, step.name, n.instances()[0], step.want)
		said := ""
		for _, e := range p.Notices {
			if e.Kind == KindCopies {
				said += e.Text
			}
		}
		if !strings.Contains(said, step.notice) || step.notice == "" && said != "" {
			t.Errorf("%s: the plan says %q, want %q", step.name, said, step.notice)
		}
	}
	spec := n.instances()[0]
	must(t, c.Update(t.Context(), n.instance(c, spec.ID), Settings{Replicate: replication(t, "sync copies=2")}))
	other := putDatabase(t, c, "other", "off")
	for name, r := range map[string]ShipRequest{
		"a rollback": {Pack: other, isRollback: true},
		"a commit":   {Pack: other, Swap: &Swap{From: spec.Pack}},
	} {
		expectCopies(t, name, planShip(t, c, r).After, "sync copies=2")
	}
	spec = n.instances()[0]
	saved := backup.Describe(spec, 0).Settings
	restored := crdt.Spec{Name: "restored", Replicate: saved.Replicate, Copies: saved.Copies}
	expectCopies(t, "a restore", planShip(t, c, ShipRequest{Pack: other, Spec: &restored}).After, "sync copies=2")
	expectCopies(t, "a task", makeTaskSpec(spec, guest.Task{ID: "abcdefgh"}, taskRequest{}), "")
}

func TestOnlyANewInstanceWithAVolumeGetsCopiesByDefault(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.join("a", nodeKey, true)
	c := n.dial()
	db := putDatabase(t, c, "db", "")
	p := planShip(t, c, ShipRequest{Pack: db})
	if expectCopies(t, "an older swarm", p.After, ""); !strings.Contains(fmt.Sprint(p.Notices), "gets no copies") {
		t.Errorf("an older swarm: the plan says %v", p.Notices)
	}
	shipNow(t, c, ShipRequest{Pack: db, Name: "existing"})
	n.join("b", testKey(10), false)
	elsewhere := Settings{Labels: Edits{Set: map[string]string{"site": "none-yet"}}}
	for name, one := range map[string]struct {
		r    ShipRequest
		want string
	}{
		"a volume":                {ShipRequest{Pack: db}, "sync"},
		"no node fits yet":        {ShipRequest{Pack: db, Settings: elsewhere}, "sync"},
		"only an older node fits": {ShipRequest{Pack: db, Nodes: []stmt.Key{stmt.KeyOf(nodeKey)}}, ""},
		"no volume":               {ShipRequest{Pack: putPack(t, c, "web")}, ""},
		"an existing instance":    {ShipRequest{Pack: db, Name: "existing"}, ""},
		"an older backup":         {ShipRequest{Pack: db, Spec: &crdt.Spec{Name: "restored"}}, "sync"},
		"a backup with off":       {ShipRequest{Pack: db, Spec: &crdt.Spec{Name: "restored", Replicate: "off"}}, "off"},
	} {
		expectCopies(t, name, planShip(t, c, one.r).After, one.want)
	}
}

func TestOlderNodesCannotGiveCopies(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.join("a", nodeKey, true)
	c := n.dial()
	plain, sync := putDatabase(t, c, "db", ""), Settings{Replicate: replication(t, "sync")}
	for name, r := range map[string]ShipRequest{"the flag": {Pack: plain, Settings: sync}, "the Formfile": {Pack: putDatabase(t, c, "db", "sync")}} {
		if _, err := c.PlanShip(t.Context(), r); err == nil || !strings.Contains(err.Error(), "older formd") {
			t.Errorf("%s: got %v", name, err)
		}
	}
	p := planShip(t, c, ShipRequest{Pack: plain, Spec: &crdt.Spec{Name: "restored", Replicate: "sync"}})
	if expectCopies(t, "a restore", p.After, ""); !strings.Contains(fmt.Sprint(p.Notices), "gets no copies") {
		t.Errorf("a restore says %v", p.Notices)
	}

	id := shipNow(t, c, ShipRequest{Pack: plain})
	n.runReplica(id)
	n.join("b", testKey(10), false)
	if err := c.Update(t.Context(), n.instance(c, id), sync); err == nil || !strings.Contains(err.Error(), "its node a runs an older formd") {
		t.Errorf("with the data on an older node: got %v", err)
	}
	expectCopies(t, "after the refusal", n.instances()[0], "")
}

func TestAShipTellsWhatFarStandbysCost(t *testing.T) {
	t.Parallel()
	far := func(k stmt.Key, ip string, trip time.Duration) api.Peer {
		return api.Peer{ID: k.String(), Addrs: []string{"/ip4/" + ip + "/tcp/1"}, Latency: trip.Seconds()}
	}
	n := newNode(t)
	n.join("a", nodeKey, false)
	b, d := n.join("b", testKey(10), false).key, n.join("d", testKey(11), false).key
	c := n.dial()
	id := shipNow(t, c, ShipRequest{Pack: putDatabase(t, c, "db", "sync")})
	const ms = time.Millisecond
	for _, one := range []struct {
		name, mode string
		peers      []api.Peer
		warns      bool
	}{
		{"both are far", "sync", []api.Peer{far(b, "192.0.2.1", 80*ms), far(d, "192.0.2.2", 25*ms)}, true},
		{"no write waits", "async", []api.Peer{far(b, "192.0.2.1", 80*ms), far(d, "192.0.2.2", 25*ms)}, false},
		{"one is near", "sync", []api.Peer{far(b, "192.0.2.1", 80*ms), far(d, "192.0.2.2", ms)}, false},
		{"one is not measured", "sync", []api.Peer{far(b, "192.0.2.1", 80*ms)}, false},
		{"one is on a busy machine", "sync", []api.Peer{far(b, "192.0.2.1", 80*ms), far(d, "127.0.0.1", 25*ms)}, false},
	} {
		n.peers.Store(one.peers)
		ctx, heard := listen(t)
		c.WarnFarStandbys(ctx, id, crdt.Spec{}, crdt.Spec{Name: "web", Replicate: one.mode})
		got := strings.Join(heard.texts(progress.TypeWarning), "")
		if one.warns != (got != "") || one.warns && !(strings.Contains(got, "25ms away from a") && strings.Contains(got, "REPLICATE async")) {
			t.Errorf("%s: got %q", one.name, got)
		}
	}
}
