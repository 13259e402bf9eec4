package ship_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	storerun "github.com/formthefog/formation/store/run"
)

func expectCopies(t *testing.T, when string, s appspec.Spec, want string) {
	t.Helper()
	if got := ship.CopiesOf(s).String(); got != want || (s.Labels[nodelabel.Copies] != "") != s.HasCopies() {
		t.Errorf("%s: the copies are %q with the labels %v, want %q", when, got, s.Labels, want)
	}
}

func TestTheLastChoiceOfCopiesStays(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	n.Join("a", clienttest.NodeKey)
	n.Join("b", clienttest.Key(10))
	c := n.Dial()
	for at, step := range []struct{ name, written, flag, want, notice string }{
		{"the Formfile chooses", "sync copies=4", "", "sync copies=4", ""},
		{"a flag changes the mode alone", "sync copies=4", "async", "async copies=4", ""},
		{"a ship with the same instruction", "sync copies=4", "", "async copies=4", "keeps --replicate async,copies=4"},
		{"another instruction", "strict", "", "strict", ""},
		{"no instruction", "", "", "strict", ""},
		{"the flag wins over the instruction", "sync", "off", "off", "delete their copies"},
		{"and still does", "sync", "", "off", "keeps --replicate off"},
	} {
		p := shiptest.Plan(t, c, ship.Request{Pack: clienttest.PutDatabase(t, c, fmt.Sprint(at), step.written), Replicate: clienttest.Replication(t, step.flag)})
		_, err := ship.Apply(t.Context(), c, p)
		must(t, err)
		expectCopies(t, step.name, n.Instances()[0], step.want)
		said := ""
		for _, e := range p.Notices {
			if e.Kind == client.KindCopies {
				said += e.Text
			}
		}
		if !strings.Contains(said, step.notice) || step.notice == "" && said != "" {
			t.Errorf("%s: the plan says %q, want %q", step.name, said, step.notice)
		}
	}
	spec := n.Instances()[0]
	must(t, ship.Update(t.Context(), c, n.Instance(c, spec.ID), ship.Settings{Replicate: clienttest.Replication(t, "sync copies=2")}))
	other := clienttest.PutDatabase(t, c, "other", "off")
	for name, r := range map[string]ship.Request{
		"a rollback": {Pack: other, Intent: ship.ForRollback(nil)},
		"a commit":   {Pack: other, Intent: ship.ForCommit(spec.Pack)},
	} {
		expectCopies(t, name, shiptest.Plan(t, c, r).After, "sync copies=2")
	}
	spec = n.Instances()[0]
	saved := backup.Describe(spec, 0).Settings
	restored := appspec.Spec{Name: "restored", Replicate: saved.Replicate, Copies: saved.Copies}
	expectCopies(t, "a restore", shiptest.Plan(t, c, ship.Request{Pack: other, Intent: ship.ForRestore(&restored)}).After, "sync copies=2")
}

func TestANewInstanceThatMayStoreDataGetsCopies(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	n.Join("a", clienttest.NodeKey)
	c := n.Dial()
	db := clienttest.PutDatabase(t, c, "db", "")
	shiptest.Apply(t, c, ship.Request{Pack: db, Name: "existing", Replicate: storerun.Replication{Mode: "off"}})
	n.Join("b", clienttest.Key(10))
	elsewhere := ship.Settings{Labels: client.Edits{Set: map[string]string{"site": "none-yet"}}}
	for name, one := range map[string]struct {
		r    ship.Request
		want string
	}{
		"a volume":                 {ship.Request{Pack: db}, "sync"},
		"no node fits yet":         {ship.Request{Pack: db, Settings: elsewhere}, "sync"},
		"no volume":                {ship.Request{Pack: clienttest.PutPack(t, c, "web")}, "sync"},
		"several replicas":         {ship.Request{Pack: clienttest.PutPack(t, c, "web"), Replicas: 2}, ""},
		"a volume in each replica": {ship.Request{Pack: db, Replicas: 2}, "sync"},
		"an existing instance":     {ship.Request{Pack: db, Name: "existing"}, "off"},
		"an older backup":          {ship.Request{Pack: db, Intent: ship.ForRestore(&appspec.Spec{Name: "restored"})}, "sync"},
		"a backup with off":        {ship.Request{Pack: db, Intent: ship.ForRestore(&appspec.Spec{Name: "restored", Replicate: "off"})}, "off"},
	} {
		expectCopies(t, name, shiptest.Plan(t, c, one.r).After, one.want)
	}
}

func TestAShipTellsWhatFarStandbysCost(t *testing.T) {
	t.Parallel()
	far := func(k stmt.Key, ip string, trip time.Duration) api.Peer {
		return api.Peer{ID: k.String(), Addrs: []string{"/ip4/" + ip + "/tcp/1"}, Latency: trip.Seconds()}
	}
	n := clienttest.NewNode(t)
	n.Join("a", clienttest.NodeKey)
	b, d := n.Join("b", clienttest.Key(10)).Key, n.Join("d", clienttest.Key(11)).Key
	c := n.Dial()
	id := shiptest.Apply(t, c, ship.Request{Pack: clienttest.PutDatabase(t, c, "db", "sync")})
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
		n.PeerList.Store(one.peers)
		ctx, heard := clienttest.Listen(t)
		ship.WarnOfStandbys(ctx, c, id, appspec.Spec{}, appspec.Spec{Name: "web", Replicate: one.mode})
		got := strings.Join(heard.Texts(progress.TypeWarning), "")
		if one.warns != (got != "") || one.warns && !(strings.Contains(got, "25ms away from a") && strings.Contains(got, "REPLICATE async")) {
			t.Errorf("%s: got %q", one.name, got)
		}
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
