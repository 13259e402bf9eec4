package nodemesh

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/meshpeers"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/wg"
	meshdns "github.com/formthefog/formation/wg/dns"
	"github.com/formthefog/formation/wg/splitdns"
)

// Names are rebuilt at most once per namesInterval, and in at most 1/namesTimeShare of the time.
const (
	namesInterval  = time.Second
	namesTimeShare = 10
)

// meshNames serves DNS for the mesh on the host's interface, and points the host's resolver to it.
// The host queries an address that no peer may send to. Peers query the node's mesh address.
type meshNames struct {
	zone     string
	space    wg.Space
	iface    string
	address6 netip.Addr // of the node
	resolver *splitdns.Resolver
	log      *slog.Logger

	server *meshdns.Server
	scopes atomic.Pointer[map[netip.Addr]string] // of peers, by address
	own    atomic.Pointer[string]                // the scope of this host
	linked chan struct{}                         // closed when local is set

	mu    sync.Mutex
	local netip.Addr // the address that the host queries
	book  *meshpeers.AddressBook
	check api.Check // for doctor
}

// newMeshNames creates the DNS server. Nothing happens before run.
func newMeshNames(zone string, space wg.Space, iface string, address6 netip.Addr, resolver *splitdns.Resolver, log *slog.Logger) (*meshNames, error) {
	n := &meshNames{zone: zone, space: space, iface: iface, address6: address6, resolver: resolver, log: log, linked: make(chan struct{})}
	n.setCheck("warn", "the interface has no addresses yet", "")
	n.scopes.Store(&map[netip.Addr]string{})
	n.own.Store(new(""))
	var err error
	n.server, err = meshdns.New(meshdns.Config{Zone: zone, Reverse: []netip.Prefix{space.Prefix4(), space.Prefix6()},
		Servers: []netip.Addr{address6}, Scope: n.scopeOfClient})
	return n, err
}

// chooseLocalAddress picks the address that the host queries, given the mesh prefixes that the host
// routes elsewhere. It picks only once, and reports whether this call did.
func (n *meshNames) chooseLocalAddress(overlaps []netip.Prefix) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.local.IsValid() {
		return false
	}
	n.local = n.space.DNS4()
	if slices.ContainsFunc(overlaps, func(p netip.Prefix) bool { return p.Contains(n.local) }) {
		n.local = n.address6
	}
	close(n.linked)
	return true
}

// extraAddresses returns the addresses that the interface needs for DNS, beyond the node's own.
func (n *meshNames) extraAddresses() []netip.Addr {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.local.IsValid() || n.local == n.address6 {
		return nil
	}
	return []netip.Addr{n.local}
}

func (n *meshNames) scopeOfClient(asker netip.Addr) string {
	if scope, ok := (*n.scopes.Load())[asker]; ok {
		return scope
	}
	return *n.own.Load()
}

// setBook sets the names to serve, and the owner that a short name refers to for the host and for
// each peer.
func (n *meshNames) setBook(book *meshpeers.AddressBook, own stmt.Key, peers []meshpeers.Peer) {
	scopes := make(map[netip.Addr]string, 2*len(peers))
	for _, p := range peers {
		scopes[p.Address6] = scopeOf(p.Owner)
		if p.Address4.IsValid() {
			scopes[p.Address4] = scopeOf(p.Owner)
		}
	}
	n.own.Store(new(scopeOf(own)))
	n.scopes.Store(&scopes)
	n.mu.Lock()
	n.book = book
	n.mu.Unlock()
}

func scopeOf(owner stmt.Key) string {
	if owner.IsZero() {
		return ""
	}
	return names.Label(owner)
}

// scopeOwner returns the owner whose names a host uses: the operator that the root key assigned, or
// else the first one that the node names.
func scopeOwner(n crdt.Node) stmt.Key {
	if n.Operator.IsZero() && len(n.Named) > 0 {
		return n.Named[0]
	}
	return n.Operator
}

// run serves DNS and configures the host's resolver until ctx ends. Everything else works without
// names, so errors only go to the log and to doctor.
func (n *meshNames) run(ctx context.Context, dead func() map[stmt.Key]time.Duration) error {
	if !wakeup.Wait(ctx, n.linked) {
		return nil
	}
	var open []dnsSockets
	for _, at := range append(n.extraAddresses(), n.address6) {
		s, err := listenNames(at, n.iface)
		if err != nil {
			for _, o := range open {
				err = errors.Join(err, o.close())
			}
			return n.reportAndWait(ctx, err)
		}
		open = append(open, s)
	}
	g, gctx := errgroup.WithContext(ctx)
	for _, s := range open {
		g.Go(func() error { return n.server.Run(gctx, s.udp, s.tcp) })
	}
	g.Go(func() error { n.syncNames(gctx, dead); return nil })
	g.Go(func() error { n.configureResolver(gctx); return nil })
	return n.reportAndWait(ctx, g.Wait())
}

// reportAndWait reports an error, if there is one, and then waits until ctx ends.
func (n *meshNames) reportAndWait(ctx context.Context, err error) error {
	if err != nil && ctx.Err() == nil {
		n.log.Warn("cannot serve the mesh's DNS names on this host", "err", err)
		n.setCheck("warn", err.Error(), "free port 53 on the mesh interface, and run formd with the right to open it (root, or CAP_NET_BIND_SERVICE)")
		<-ctx.Done()
	}
	return nil
}

// syncNames keeps the served names in line with the book and with the dead nodes.
func (n *meshNames) syncNames(ctx context.Context, dead func() map[stmt.Key]time.Duration) {
	var last *meshpeers.AddressBook
	var lastDead map[stmt.Key]time.Duration
	logged := ""
	for wait := time.Duration(0); wakeup.Sleep(ctx, wait); {
		wait = namesInterval
		n.mu.Lock()
		book := n.book
		n.mu.Unlock()
		gone := dead()
		if book == nil || book == last && maps.Equal(gone, lastDead) {
			continue
		}
		began := time.Now()
		all, problems := book.Names(func(k stmt.Key) bool { _, is := gone[k]; return !is })
		if err := n.server.Set(all); err != nil {
			problems = append(problems, err)
		}
		last, lastDead = book, gone
		if text := fmt.Sprint(errors.Join(problems...)); text != logged && len(problems) > 0 {
			logged = text
			n.log.Warn("some mesh names are not served", "err", text)
		}
		wait = max(wait, namesTimeShare*time.Since(began))
	}
}

// configureResolver makes the host send queries for mesh names here, until ctx ends.
func (n *meshNames) configureResolver(ctx context.Context) {
	want := splitdns.Want{Interface: n.iface, Servers: []netip.Addr{n.local}, Domains: append([]string{n.zone}, reverseDomains(n.space)...)}
	by, err := n.resolver.Set(ctx, want)
	for pause := 5 * time.Second; err != nil; pause = min(2*pause, time.Hour) { // during a boot, the resolver may be slow or absent
		if errors.Is(err, splitdns.ErrUnsupported) {
			n.setCheck("ok", fmt.Sprintf("served at %s, but this host's resolver does not query it: %v", n.local, err), n.resolver.Manual(want))
		} else {
			n.log.Warn("cannot configure this host's resolver for mesh names", "err", err)
			n.setCheck("warn", err.Error(), n.resolver.Manual(want))
		}
		if !wakeup.Sleep(ctx, pause) {
			return
		}
		by, err = n.resolver.Set(ctx, want)
	}
	n.setCheck("ok", fmt.Sprintf("%s queries %s for %s", by, n.local, n.zone), "")
	<-ctx.Done()
	if err := n.resolver.Undo(context.WithoutCancel(ctx)); err != nil {
		n.log.Warn("cannot restore this host's resolver settings; the next start of formd tries again", "err", err)
	}
}

func (n *meshNames) setCheck(state, detail, fix string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.check = api.Check{Name: "names", State: state, Detail: detail, Fix: fix}
}

func (n *meshNames) doctorCheck() api.Check {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.check
}

// dnsSockets are the UDP and TCP sockets of one address.
type dnsSockets struct {
	udp net.PacketConn
	tcp net.Listener
}

func (s dnsSockets) close() error { return errors.Join(s.udp.Close(), s.tcp.Close()) }

// listenNames opens port 53 on an address that the host may not have yet. It accepts only traffic
// on the given interface, which includes the host's own queries.
func listenNames(at netip.Addr, iface string) (s dnsSockets, err error) {
	c := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) error {
		var err error
		if cerr := raw.Control(func(fd uintptr) {
			err = errors.Join(unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1), unix.BindToDevice(int(fd), iface))
		}); cerr != nil {
			return cerr
		}
		return err
	}}
	address := netip.AddrPortFrom(at, 53).String()
	if s.udp, err = c.ListenPacket(context.Background(), "udp", address); err != nil {
		return s, err
	}
	if s.tcp, err = c.Listen(context.Background(), "tcp", address); err != nil {
		return s, errors.Join(err, s.udp.Close())
	}
	return s, nil
}

// reverseDomains returns the reverse DNS domains of the mesh prefixes that end on a label boundary.
func reverseDomains(space wg.Space) []string {
	var out []string
	for _, p := range []netip.Prefix{space.Prefix4(), space.Prefix6()} {
		label := 8
		if p.Addr().Is6() {
			label = 4
		}
		// ReverseAddr cannot fail for a valid address.
		rev, err := dns.ReverseAddr(p.Addr().String())
		if err != nil || p.Bits()%label != 0 {
			continue
		}
		labels := strings.Split(strings.TrimSuffix(rev, "."), ".")
		out = append(out, strings.Join(slices.Delete(labels, 0, (p.Addr().BitLen()-p.Bits())/label), "."))
	}
	return out
}
