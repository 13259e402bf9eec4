package guestmesh

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/run"
	"github.com/formthefog/formation/wg"
)

func TestNamesOfAProject(t *testing.T) {
	w := newWorld(t)
	cfg := w.config()
	cfg.Project, cfg.Aliases = "shop", []run.Alias{{Name: "sql.internal", Instance: "shop-my-db"}, {Name: "later", Instance: "shop-none"}}
	b := boot(t, t.TempDir(), cfg)
	if b.err != nil {
		t.Fatal(b.err)
	}
	ask := b.serveNames()
	var db string
	for _, name := range []string{"my-db", "blog-my-db", "shop-my-db"} {
		id, raws, err := w.olga.Create(appspec.Spec{Name: name, Replicas: 2})
		w.publishAll(raws, err)
		db = id
	}
	var where []guestwire.Location
	claim := func(node string, slot int, phase crdt.ClaimPhase) string {
		c := crdt.Claim{Instance: db, Owner: pub("olga"), Slot: slot, Phase: phase, Ready: phase == crdt.ClaimRunning, StartedAt: 1, MeshKey: encodeKey(meshKey(node)),
			Address: b.space.Candidate4(Pin{Node: pub(node), Instance: db, Slot: slot}.identity(), 0).String()}
		err := w.node[node].SetClaims(t.Context(), []crdt.Claim{c})
		raws := w.node[node].ClaimStatements(db)
		w.publishAll(raws[len(raws)-1:], err)
		where = append(where, guestwire.Location{Key: c.MeshKey, At: netip.MustParseAddrPort("198.18.0.7:51820")})
		b.Locate(where)
		b.sendRound(w.host.MeshStatements(pub("olga")))
		return c.Address
	}
	is := func(name string, kind uint16, want ...string) {
		t.Helper()
		slices.Sort(want)
		if !slices.Equal(ask(name, kind), want) {
			t.Errorf("%s is %v, want %v", name, ask(name, kind), want)
		}
	}
	if b.checkJoined() == nil {
		t.Error("checkJoined succeeded before the node announced the guest")
	}
	w.claim("one", crdt.Claim{MeshKey: b.key})
	two, three := claim("two", 0, crdt.ClaimLaunching), claim("three", 1, crdt.ClaimUnhealthy)
	for _, name := range []string{"my-db.", "My_DB.", "sql.internal.", "shop-my-db."} {
		is(name, dns.TypeA, two, three)
		is(name, dns.TypeAAAA)
	}
	is("1.my_db.", dns.TypeA, three)
	is("my.db.", dns.TypeA, "passed on")
	is("later.", dns.TypeA)
	is("app.", dns.TypeA, "passed on") // the owner's, but not the project's
	claim("three", 1, crdt.ClaimRunning)
	is("my-db.", dns.TypeA, three)
	claim("three", 1, crdt.ClaimStopped)
	is("my-db.", dns.TypeA, two)

	if b.checkNeighbours() == nil {
		t.Error("checkNeighbours succeeded without a handshake")
	}
	err := retryUntil(t.Context(), time.Minute, func() error {
		b.dev.Shake(wg.Key(meshKey("two")), time.Now(), where[0].At)
		return b.checkNeighbours()
	})
	if err == nil {
		err = b.Await(t.Context())
	}
	if err != nil {
		t.Error(err)
	}
}

// A task waits for a handshake with each app. If the app learns of the task last, it has dropped the
// task's first attempt, and WireGuard makes the next one only after five seconds.
func TestAnAppStartsAHandshakeWithATask(t *testing.T) {
	task := map[string]string{guestwire.TaskVariable: guestwire.Task{ID: "a", Source: "b"}.String()}
	for name, c := range map[string]struct {
		own, other appspec.Spec
		starts     bool
	}{
		"a task":                       {other: appspec.Spec{Env: task}, starts: true},
		"not with another app":         {},
		"not if the app itself sleeps": {own: appspec.Spec{Policy: appspec.Policy{Sleep: 60}}, other: appspec.Spec{Env: task}},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			create := func(name string, s appspec.Spec) string {
				s.Name, s.Replicas = name, 1
				id, raws, err := w.olga.Create(s)
				w.publishAll(raws, err)
				return id
			}
			w.id = create("own", c.own)
			other, key := create("other", c.other), meshKey("other")
			b := boot(t, t.TempDir(), w.config())
			check(t, b.err)
			w.claim("one", crdt.Claim{MeshKey: b.key})
			w.claim("three", crdt.Claim{Instance: other, MeshKey: encodeKey(key)})
			b.Locate([]guestwire.Location{{Key: encodeKey(key), At: netip.MustParseAddrPort("198.18.0.7:51820")}})
			b.sendRound(w.host.MeshStatements(pub("olga")))

			check(t, retryUntil(t.Context(), 30*time.Second, func() error {
				peers, err := b.dev.Peers()
				i := slices.IndexFunc(peers, func(p wg.Status) bool { return p.Key == wg.Key(key) })
				if err != nil || i < 0 || (peers[i].Keepalive > 0) != c.starts {
					return fmt.Errorf("the peers are %+v (%v)", peers, err)
				}
				return nil
			}))
			if err := b.checkNeighbours(); err != nil {
				t.Errorf("the app waits for the other guest: %v", err)
			}
		})
	}
}

// serveNames gives the guest a name server on loopback, behind which a host denies every name.
func (b *guestBoot) serveNames() (ask func(name string, kind uint16) []string) {
	t := b.t
	listen := func() net.PacketConn {
		c, err := net.ListenPacket("udp4", "127.0.0.1:0")
		check(t, err)
		t.Cleanup(func() { c.Close() })
		return c
	}
	own, host := listen(), listen()
	names, err := newNameServer(b.pin, b.space, b.project)
	check(t, err)
	b.names = names
	names.server.ForwardTo(netip.MustParseAddrPort(host.LocalAddr().String()))
	// Both end with their sockets; an earlier failure shows as a missing answer.
	go func() { _ = names.server.Run(t.Context(), own, nil) }()
	go func() {
		_ = dns.ActivateAndServe(nil, host, dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
			_ = w.WriteMsg(new(dns.Msg).SetRcode(q, dns.RcodeNameError))
		}))
	}()
	return func(name string, kind uint16) (addresses []string) {
		m, _, err := (&dns.Client{Timeout: 30 * time.Second}).Exchange(new(dns.Msg).SetQuestion(name, kind), own.LocalAddr().String())
		check(t, err)
		if m.Rcode != dns.RcodeSuccess {
			return []string{"passed on"}
		}
		for _, rr := range m.Answer {
			addresses = append(addresses, dns.Field(rr, 1))
		}
		slices.Sort(addresses)
		return addresses
	}
}
