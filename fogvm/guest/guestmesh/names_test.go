package guestmesh

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/wg"
	"github.com/formthefog/formation/wg/dns"
)

// Names resolve from the owner's statements only, never from the host's data.
func TestNamesInTheGuest(t *testing.T) {
	w := newWorld(t)
	space, err := wg.NewSpace(netID, netip.Prefix{})
	check(t, err)
	socket, err := net.ListenPacket("udp4", "127.0.0.1:0")
	check(t, err)
	dev := &fakeInterface{}
	at := make(chan netip.Addr, 1)
	served := make(chan error, 1)
	m := New(Config{Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler), Open: func(wg.Key) (Interface, error) { return dev, nil },
		Names: func(ctx context.Context, s *dns.Server, a netip.Addr) error {
			at <- a
			err := s.Run(ctx, socket, nil)
			served <- err
			return err
		}})
	ctx, cancel := context.WithCancel(t.Context())
	key, err := m.Start(ctx, w.config(), func(string) {})
	check(t, err)
	defer func() {
		cancel()
		if err := <-served; err != nil {
			t.Error(err)
		}
	}()
	if a := <-at; a != space.DNS4() || !slices.Contains(dev.addresses(), a) {
		t.Errorf("the DNS server listens on %s, want the mesh's DNS address; the interface has %v", a, dev.addresses())
	}
	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "udp4", socket.LocalAddr().String())
	}}
	is := func(when, name string, want ...netip.Addr) {
		t.Helper()
		got, err := resolver.LookupNetIP(t.Context(), "ip", name+"."+names.Zone+".")
		slices.SortFunc(got, netip.Addr.Compare)
		slices.SortFunc(want, netip.Addr.Compare)
		if !slices.Equal(got, want) {
			t.Errorf("%s: %s is %v (%v), want %v", when, name, got, err, want)
		}
	}
	is("before any news", "app")

	me, two := w.pin().identity(), Pin{Node: pub("two"), Instance: w.id, Slot: 1}.identity()
	w.claim("one", crdt.Claim{Slot: 0, MeshKey: key, Address: space.Candidate4(me, 0).String()})
	w.claim("two", crdt.Claim{Slot: 1, MeshKey: encodeKey(meshKey("guest-two")), Address: space.Candidate4(me, 0).String()}) // not its own
	where := []guestwire.Location{{Key: encodeKey(meshKey("guest-two")), At: netip.MustParseAddrPort("198.18.0.7:51820")}}
	m.Locate(where)
	m.applyUpdate(nil, guestwire.News{Statements: w.host.MeshStatements(pub("olga"))})
	if _, err := m.endRound(false); err != nil {
		t.Fatal(err)
	}
	my4, my6, two6 := space.Candidate4(me, 0), space.Address6(me), space.Address6(two)
	is("in the owner's scope", "app", my4, my6, two6)
	is("for all", "app."+names.Label(pub("olga")), my4, my6, two6)
	is("one slot", "1.app", two6)
	is("another owner", "app."+names.Label(pub("otto")))
	m.Locate(nil)
	is("nobody knows a way to the other", "app", my4, my6)
	is("nobody knows a way to the other", "1.app")
	m.Locate(where)
	is("and now does", "1.app", two6)
	if host, err := resolver.LookupAddr(t.Context(), my4.String()); err != nil || len(host) != 1 || host[0] != "0.app."+names.Zone+"." {
		t.Errorf("back: %v, %v", host, err)
	}
}

// resolv.conf names one server, which works with every C library, and a search domain.
func TestResolvText(t *testing.T) {
	want := "search dev.formation.cloud\nnameserver 10.128.0.53\n"
	if got := resolvText("dev.formation.cloud", netip.MustParseAddr("10.128.0.53")); got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

func TestReplaceIfUnchanged(t *testing.T) {
	path := filepath.Join(t.TempDir(), "resolv.conf")
	for _, tt := range []struct{ has, want string }{{"old\n", "new\n"}, {"somebody's\n", "somebody's\n"}, {"new\n", "new\n"}} {
		check(t, os.WriteFile(path, []byte(tt.has), 0o644))
		if err := replaceIfUnchanged(path, "old\n", "new\n"); err != nil {
			t.Error(err)
		}
		if got, err := os.ReadFile(path); err != nil || string(got) != tt.want {
			t.Errorf("%q became %q, %v", tt.has, got, err)
		}
	}
	if err := replaceIfUnchanged(path+".none", "", "x"); err == nil {
		t.Error("replacing a missing file returned no error")
	}
}
