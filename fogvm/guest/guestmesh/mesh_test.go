package guestmesh

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/time/rate"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/wg"
)

type fakeInterface struct {
	wg.Fake
	private wg.Key

	mu     sync.Mutex
	own    []netip.Addr
	closed bool
}

func (f *fakeInterface) Address(own []netip.Addr, _ wg.Space) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.own = slices.Clone(own)
	return nil
}

func (f *fakeInterface) Close() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.closed = true
	return nil
}

func (f *fakeInterface) addresses() []netip.Addr {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.own
}

type guestBoot struct {
	*Mesh
	t        *testing.T
	dev      *fakeInterface
	key      string
	err      error
	host     net.Conn
	mu       sync.Mutex
	problems []string
}

func (w *world) config() guestwire.Config {
	p := w.pin()
	return guestwire.Config{Instance: p.Instance, Slot: p.Slot,
		Mesh: &guestwire.MeshConfig{Network: p.Network, Root: p.Root, Owner: p.Owner, Node: p.Node}}
}

func boot(t *testing.T, dir string, cfg guestwire.Config) *guestBoot {
	t.Helper()
	b := &guestBoot{t: t, dev: &fakeInterface{}}
	b.Mesh = New(Config{Dir: dir, Log: slog.New(slog.DiscardHandler), Open: func(k wg.Key) (Interface, error) {
		b.dev.private = k
		return b.dev, nil
	}})
	ctx, cancel := context.WithCancel(context.Background())
	host, agent := net.Pipe()
	b.host = host
	heard := make(chan error, 1)
	go func() { heard <- b.Hear(ctx, agent) }()
	t.Cleanup(func() {
		host.Close()
		cancel()
		if err := <-heard; err != nil {
			t.Errorf("hear: %v", err)
		}
	})
	b.key, b.err = b.Start(ctx, cfg, func(s string) {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.problems = append(b.problems, s)
	})
	return b
}

func (b *guestBoot) sendRound(statements [][]byte) guestwire.MeshReport {
	b.t.Helper()
	m, err := new(guestwire.StatementSender).Round(b.host, guestwire.HashStatements(statements))
	check(b.t, err)
	return m
}

func (b *guestBoot) awaitDeviceState(want string) {
	b.t.Helper()
	testwait.UntilNil(b.t, 5*time.Second, "the WireGuard device has the expected peers", func() error {
		if got := b.dev.String(); got != want {
			return fmt.Errorf("the device has\n%s\nwant\n%s", got, want)
		}
		return nil
	})
}

func TestJoin(t *testing.T) {
	w := newWorld(t)
	dir := filepath.Join(t.TempDir(), "mesh")
	b := boot(t, dir, w.config())
	if b.err != nil {
		t.Fatal(b.err)
	}
	if got := b.dev.private.PublicKey().String(); got != b.key {
		t.Errorf("the guest reported the key %s, but its WireGuard device uses %s", b.key, got)
	}
	for _, name := range []string{keyFile, pinFile} {
		if info, err := os.Stat(filepath.Join(dir, name)); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v, %v", name, info, err)
		}
	}
	space, err := wg.NewSpace(netID, netip.Prefix{})
	check(t, err)
	me, two := w.pin().identity(), Pin{Node: pub("two"), Instance: w.id, Slot: 1}.identity()
	laptop := append(append([]byte("d"), pubBytes("olga")...), pubBytes("laptop")...)
	if got := b.dev.addresses(); len(got) != 1 || got[0] != space.Address6(me) {
		t.Errorf("before the first round the guest has the addresses %v, want only its IPv6 address", got)
	}
	w.claim("one", crdt.Claim{Slot: 0, MeshKey: b.key, Address: space.Candidate4(me, 0).String()})
	w.claim("two", crdt.Claim{Slot: 1, MeshKey: encodeKey(meshKey("guest-two")), Address: space.Candidate4(two, 1).String()})
	b.Locate([]guestwire.Location{
		{Key: encodeKey(meshKey("guest-two")), At: netip.MustParseAddrPort("198.18.0.7:51820")},
		{Key: encodeKey(meshKey("laptop")), At: netip.MustParseAddrPort("192.0.2.1:51820")}, // outside MeshVirtual, so it is ignored
		{Key: "no key", At: netip.MustParseAddrPort("198.18.0.8:51820")},
	})
	if m := b.sendRound(w.host.MeshStatements(pub("olga"))); m.Peers != 2 || m.Refused != 0 || m.Problem != "" {
		t.Fatalf("%+v", m)
	}
	// lineOfTwo adds the addresses that the replica has besides those of its slot.
	lineOfTwo := func(ofSlot ...netip.Addr) string {
		own := append(slices.Clone(two), 's')
		all := append(ofSlot, space.Candidate4(own, 0), space.Address6(own))
		slices.SortFunc(all, netip.Addr.Compare)
		return fmt.Sprintf("%s %v at 198.18.0.7:51820\n", encodeKey(meshKey("guest-two"))[:6], all)
	}
	lines := []string{
		lineOfTwo(space.Candidate4(two, 1), space.Address6(two)),
		fmt.Sprintf("%s [%s %s]\n", encodeKey(meshKey("laptop"))[:6], space.Candidate4(laptop, 0), space.Address6(laptop)),
	}
	slices.Sort(lines)
	b.awaitDeviceState(strings.Join(lines, ""))
	if got := b.dev.addresses(); len(got) != 2 || got[1] != space.Candidate4(me, 0) {
		t.Errorf("the guest has the addresses %v, want its IPv6 and IPv4 address", got)
	}
	// A claimed address that is not one of the replica's candidates is ignored.
	w.claim("two", crdt.Claim{Slot: 1, MeshKey: encodeKey(meshKey("guest-two")), Address: space.Candidate4(me, 0).String()})
	b.sendRound(w.host.MeshStatements(pub("olga")))
	lines[slices.IndexFunc(lines, func(l string) bool { return strings.Contains(l, "198.18") })] = lineOfTwo(space.Address6(two))
	b.awaitDeviceState(strings.Join(lines, ""))
	if len(b.problems) > 0 {
		t.Errorf("problems %q", b.problems)
	}
	w.claim("one", crdt.Claim{Slot: 0, MeshKey: encodeKey(meshKey("host"))})
	b.sendRound(w.host.MeshStatements(pub("olga")))
	if len(b.problems) != 1 || !strings.Contains(b.problems[0], "the wrong mesh key") {
		t.Errorf("the node claimed the wrong mesh key for the guest: problems %q, want one about the key", b.problems)
	}
}

func pubBytes(name string) []byte {
	k := pub(name)
	return k[:]
}

// The key and the owner's statements survive a reboot, and a reboot undoes no removal.
func TestReboot(t *testing.T) {
	w := newWorld(t)
	dir := t.TempDir()
	first := boot(t, dir, w.config())
	old := w.host.MeshStatements(pub("olga"))
	first.sendRound(old)
	w.publishAll(w.olga.RemoveDevice(pub("laptop")))
	if m := first.sendRound(w.host.MeshStatements(pub("olga"))); m.Peers != 1 {
		t.Fatalf("%+v", m)
	}
	second := boot(t, dir, w.config())
	if second.err != nil || second.key != first.key {
		t.Fatalf("key %s, was %s; %v", second.key, first.key, second.err)
	}
	if m := second.sendRound(old); m.Peers != 1 || m.Refused == 0 || m.Problem == "" {
		t.Errorf("the host replayed old statements: report %+v, want them refused", m)
	}
	fresh := boot(t, t.TempDir(), w.config())
	if fresh.err != nil || fresh.key == first.key {
		t.Errorf("a guest with a fresh disk has the key %s, want a new key: %v", fresh.key, fresh.err)
	}
}

func TestIdentityIsPinned(t *testing.T) {
	w := newWorld(t)
	dir := t.TempDir()
	if b := boot(t, dir, w.config()); b.err != nil {
		t.Fatal(b.err)
	}
	other, raws, err := w.olga.Create(appspec.Spec{Name: "db"})
	w.publishAll(raws, err)
	for _, tt := range []struct {
		what   string
		change func(*guestwire.Config)
	}{
		{"network", func(c *guestwire.Config) { c.Mesh.Network = "other" }},
		{"network", func(c *guestwire.Config) { c.Mesh.Root = pub("mallory") }},
		{"network", func(c *guestwire.Config) { c.Mesh.Root = stmt.Key{} }}, // open: everybody would be a member
		{"network", func(c *guestwire.Config) { c.Mesh.Prefix4 = netip.MustParsePrefix("100.64.0.0/10") }},
		{"network", func(c *guestwire.Config) { c.Mesh.Zone = "mallory.example.org" }},
		{"owner", func(c *guestwire.Config) { c.Mesh.Owner = pub("otto") }},
		{"node", func(c *guestwire.Config) { c.Mesh.Node = pub("two") }},
		{"instance", func(c *guestwire.Config) { c.Instance = other }},
		{"slot", func(c *guestwire.Config) { c.Slot = 1 }},
	} {
		cfg := w.config()
		tt.change(&cfg)
		b := boot(t, dir, cfg)
		if !errors.Is(b.err, ErrPinned) || !strings.Contains(b.err.Error(), tt.what) || b.key != "" {
			t.Errorf("another %s: key %q, %v", tt.what, b.key, b.err)
		}
	}
	for _, change := range []func(*guestwire.Config){
		func(c *guestwire.Config) { c.Mesh = nil },
		func(c *guestwire.Config) { c.Instance = "app" },
		func(c *guestwire.Config) { c.Slot = -1 },
		func(c *guestwire.Config) { c.Mesh.Owner = stmt.Key{} },
		func(c *guestwire.Config) { c.Mesh.Prefix4 = netip.MustParsePrefix("0.0.0.0/0") },
		func(c *guestwire.Config) { c.Mesh.Zone = "org" },
	} {
		cfg := w.config()
		change(&cfg)
		if b := boot(t, t.TempDir(), cfg); b.err == nil {
			t.Errorf("%+v is taken", cfg)
		}
	}
}

func TestStatementRateLimit(t *testing.T) {
	now := time.Unix(0, 0)
	p := rate.NewLimiter(statementsPerSecond, statementBurst)
	if wait := reserveStatements(p, statementBurst, now); wait != 0 {
		t.Errorf("a burst waits %s", wait)
	}
	if wait := reserveStatements(p, statementsPerSecond, now); wait != time.Second {
		t.Errorf("statements beyond the burst wait %s, want 1s", wait)
	}
	if wait := reserveStatements(p, statementsPerSecond, now.Add(2*time.Second)); wait != 0 {
		t.Errorf("statements sent 2s later wait %s, want no wait", wait)
	}
}
