package nodemesh

import (
	"context"
	"crypto/sha256"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/formthefog/formation/cmd/internal/node/replicas/reconcile"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/wg/carrier"
)

// VMs is the part of *vmhost.Manager that connects guests to the mesh.
type VMs interface {
	List() []vmspec.Status
	Mesh(ctx context.Context, id string) (*vmhost.MeshPort, error)
	MeshNews(ctx context.Context, id string) (net.Conn, error)
}

// guestStations makes each guest a station behind this node's port. It forwards the guests'
// encrypted datagrams. It also sends each guest the hosts of its peers, and the statements that
// identify those peers.
type guestStations struct {
	self       stmt.Key
	vms        VMs
	watch      func(context.Context) <-chan *crdt.View
	statements func(owner stmt.Key) [][]byte
	dead       func() map[stmt.Key]time.Duration // nodes that do not answer
	// set replaces the stations and the hosts that they talk to. send sends a station's datagrams.
	set  func(map[string]carrier.Station, []peer.ID)
	send func(station string, datagrams [][]byte, to netip.AddrPort)
	log  *slog.Logger

	problems map[string]string     // the last logged problem of each VM; only run uses it
	synced   stationInputs         // only run uses it
	claims   map[string]crdt.Claim // this node's in the last view, by VM ID
}

// stationInputs is all that the guests' peers depend on. Finding those takes time for each pair of guests.
type stationInputs struct {
	view   *crdt.View
	guests map[string]meshGuest
	dead   []stmt.Key
}

func (a stationInputs) equals(b stationInputs) bool {
	return a.view == b.view && slices.Equal(a.dead, b.dead) && maps.EqualFunc(a.guests, b.guests, func(a, b meshGuest) bool { return a.key == b.key })
}

// GuestMesh returns the mesh settings that the reconciler passes to guests.
func (m *Mesh) GuestMesh() *reconcile.GuestMesh {
	return &reconcile.GuestMesh{Network: m.cfg.Identity.Name, Root: m.cfg.Identity.Root, Settings: m.cfg.Identity.Settings, Space: m.space,
		Endpoint: func() netip.AddrPort { return bestEndpoint(udpAddrs(m.node.Addrs())) }}
}

// bestEndpoint returns the address that others most likely reach: a public one, else a private one,
// else loopback. The first of equal addresses wins.
func bestEndpoint(all []netip.AddrPort) netip.AddrPort {
	class := func(a netip.AddrPort) int {
		switch ip := a.Addr(); {
		case ip.IsLoopback():
			return 2
		case ip.IsPrivate() || ip.IsLinkLocalUnicast():
			return 1
		}
		return 0
	}
	var best netip.AddrPort
	for _, a := range all {
		if a.Addr().IsUnspecified() {
			continue
		}
		if !best.IsValid() || class(a) < class(best) {
			best = a
		}
	}
	return best
}

// Guests are synchronised at most once per stationsPace. Changes of VMs and dead hosts show within stationsRefresh.
const (
	stationsPace    = 300 * time.Millisecond
	stationsRefresh = 2 * time.Second
)

// run works until ctx ends, and then removes all stations.
func (s *guestStations) run(ctx context.Context) {
	links := map[string]*guestLink{}
	var running sync.WaitGroup
	defer func() {
		for _, l := range links {
			l.end()
		}
		running.Wait()
		s.set(nil, nil)
	}()
	views := s.watch(ctx)
	pace, refresh := time.NewTicker(stationsPace), time.NewTicker(stationsRefresh)
	defer pace.Stop()
	defer refresh.Stop()
	var view *crdt.View
	for {
		select {
		case <-ctx.Done():
			return
		case v, ok := <-views:
			if !ok {
				return
			}
			view = v
		case <-refresh.C:
		}
		if view != nil {
			s.syncGuests(ctx, view, links, &running)
		}
		if !wakeup.Wait(ctx, pace.C) {
			return
		}
	}
}

// meshGuest is a local guest that has a mesh key.
type meshGuest struct {
	claim crdt.Claim
	key   wgtypes.Key
}

// runningGuests returns this node's guests by VM ID.
func (s *guestStations) runningGuests(v *crdt.View) map[string]meshGuest {
	if v != s.synced.view {
		s.claims = map[string]crdt.Claim{}
		for _, c := range v.ClaimsBy(s.self) {
			s.claims[appspec.VMID(c.Instance, c.Slot)] = c
		}
	}
	out := map[string]meshGuest{}
	problems := map[string]string{}
	for _, vm := range s.vms.List() {
		if vm.MeshProblem != "" {
			problems[vm.ID] = vm.MeshProblem
		}
		if vm.MeshProblem != s.problems[vm.ID] {
			s.log.Warn("mesh: a guest's problem report changed", "vm", vm.ID, "problem", vm.MeshProblem)
		}
		c, claimed := s.claims[vm.ID]
		key, err := wgtypes.ParseKey(vm.MeshKey)
		if claimed && err == nil && vm.ShimPID != 0 {
			out[vm.ID] = meshGuest{c, key}
		}
		if next := vm.Next; claimed && next != nil && next.ShimPID != 0 {
			if key, err := wgtypes.ParseKey(next.MeshKey); err == nil {
				out[vmhost.NextID(vm.ID)] = meshGuest{c, key}
			}
		}
	}
	s.problems = problems
	return out
}

// syncGuests brings the links and the stations in line with the running guests.
func (s *guestStations) syncGuests(ctx context.Context, v *crdt.View, links map[string]*guestLink, running *sync.WaitGroup) {
	guests, dead := s.runningGuests(v), s.dead()
	now := stationInputs{v, guests, slices.SortedFunc(maps.Keys(dead), stmt.Key.Compare)}
	if now.equals(s.synced) {
		return
	}
	s.synced = now
	for id, l := range links {
		if g, ok := guests[id]; !ok || g.key != l.key {
			l.end()
			delete(links, id)
		}
	}
	stations := make(map[string]carrier.Station, len(guests))
	hosts, isLocal := map[stmt.Key]bool{}, map[wgtypes.Key]bool{}
	for _, g := range guests { // any order: independent
		isLocal[g.key] = true
	}
	bundles, parties := map[stmt.Key]statementBundle{}, map[stmt.Key]reach.Parties{}
	for _, id := range slices.Sorted(maps.Keys(guests)) {
		g := guests[id]
		l, known := links[id]
		if !known {
			l = newGuestLink(id, g.key, s)
			links[id] = l
		}
		if _, ok := bundles[g.claim.Owner]; !ok {
			bundles[g.claim.Owner] = newStatementBundle(s.statements(g.claim.Owner))
			parties[g.claim.Owner] = reach.PartiesOf(v, g.claim.Owner)
		}
		l.setStatements(bundles[g.claim.Owner])
		where := peerLocations(parties[g.claim.Owner], g.claim)
		for i, p := range where {
			hosts[p.host], where[i].isLarge = true, p.host == s.self && isLocal[p.key]
		}
		// Omit peers on dead hosts, so that the guest's DNS omits them too (fogvm/guest/guestmesh). The
		// carrier still accepts datagrams from those hosts.
		l.setLocations(slices.DeleteFunc(where, func(p peerLocation) bool { _, is := dead[p.host]; return is }))
		if !known {
			linked, end := context.WithCancel(ctx)
			l.end = end
			running.Go(func() { l.run(linked) })
		}
		stations[id] = carrier.Station{Public: g.key, Deliver: l.out.AddLarge}
	}
	var ids []peer.ID
	for _, k := range slices.SortedFunc(maps.Keys(hosts), stmt.Key.Compare) {
		ids = append(ids, peer.ID(k.PeerID()))
	}
	s.set(stations, ids)
}

// peerLocation is the host of one of a guest's peers.
type peerLocation struct {
	key     [32]byte
	host    stmt.Key
	isLarge bool
}

// peerLocations returns the hosts of a guest's peers. Devices have none: they connect to the guest.
func peerLocations(parties reach.Parties, c crdt.Claim) []peerLocation {
	var out []peerLocation
	for _, p := range parties.OfReplica(c.Instance, c.Slot, c.Node) {
		if !p.Node.IsZero() {
			out = append(out, peerLocation{key: p.Key, host: p.Node})
		}
	}
	return out
}

// guestLink carries datagrams, peer locations and statements between the node and one guest.
type guestLink struct {
	id  string
	key wgtypes.Key
	s   *guestStations
	end context.CancelFunc

	out              *vmhost.MeshQueue // for the guest
	locationsChanged chan struct{}     // signals a change of where; capacity 1
	bundleChanged    chan struct{}     // signals a change of bundle; capacity 1

	mu     sync.Mutex
	where  []peerLocation
	bundle statementBundle
}

// statementBundle is the ordered statements for the guests of one owner, and their hash.
type statementBundle struct {
	statements []guestwire.HashedStatement
	sum        [sha256.Size]byte
}

func newStatementBundle(raws [][]byte) statementBundle {
	t := statementBundle{statements: guestwire.HashStatements(raws)}
	h := sha256.New()
	for _, s := range t.statements {
		h.Write(s.Name[:])
	}
	h.Sum(t.sum[:0])
	return t
}

func newGuestLink(id string, key wgtypes.Key, s *guestStations) *guestLink {
	return &guestLink{id: id, key: key, s: s, out: vmhost.NewMeshQueue(), locationsChanged: make(chan struct{}, 1), bundleChanged: make(chan struct{}, 1)}
}

func (l *guestLink) setLocations(where []peerLocation) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !slices.Equal(where, l.where) {
		l.where = where
		wakeup.Send(l.locationsChanged)
	}
}

func (l *guestLink) setStatements(bundle statementBundle) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if bundle.sum != l.bundle.sum {
		l.bundle = bundle
		wakeup.Send(l.bundleChanged)
	}
}

func (l *guestLink) currentLocations() []vmhost.MeshLocation {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := make([]vmhost.MeshLocation, len(l.where))
	for i, p := range l.where {
		out[i] = vmhost.MeshLocation{Key: p.key, At: carrier.Address(peer.ID(p.host.PeerID())), Large: p.isLarge}
	}
	return out
}

func (l *guestLink) currentStatements() []guestwire.HashedStatement {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.bundle.statements
}
