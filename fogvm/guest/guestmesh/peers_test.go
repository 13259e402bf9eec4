package guestmesh

import (
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/wg"
)

type routingInterface struct {
	fakeInterface
	sources map[netip.Addr]netip.Addr
}

func (r *routingInterface) addressWithSources(own []netip.Addr, sources map[netip.Addr]netip.Addr, _ map[netip.Addr]int, space wg.Space) error {
	r.sources = sources
	return r.Address(own, space)
}

// movingGuest is the guest of slot 0 on node one.
type movingGuest struct {
	*Mesh
	w   *world
	dev *routingInterface
	key string
}

func startMovingGuest(t *testing.T, change func(*world, wg.Space, *guestwire.Config)) movingGuest {
	g := movingGuest{w: newWorld(t), dev: &routingInterface{}}
	space, err := wg.NewSpace(netID, netip.Prefix{})
	check(t, err)
	cfg := g.w.config()
	change(g.w, space, &cfg)
	g.Mesh = New(Config{Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler), Open: func(wg.Key) (Interface, error) { return g.dev, nil }})
	g.key, err = g.Start(t.Context(), cfg, func(problem string) { t.Error(problem) })
	check(t, err)
	return g
}

// on returns the addresses that derive from a node.
func (g movingGuest) on(node string, slot int) (v4, v6 netip.Addr) {
	id := Pin{Node: pub(node), Instance: g.w.id, Slot: slot}.identity()
	return g.space.Candidate4(id, 0), g.space.Address6(id)
}

// claim publishes a ready replica, and passes all statements to the guest.
func (g movingGuest) claim(node string, slot int, home string, generation uint64) {
	v4, _ := g.on(node, slot)
	c := crdt.Claim{Slot: slot, Generation: generation, MeshKey: encodeKey(meshKey(node)), Address: v4.String(), Follows: true}
	if node == "one" {
		c.MeshKey = g.key
	}
	if home != node {
		v4, _ = g.on(home, slot)
		c.Home = crdt.Home{Node: pub(home), Address: v4.String()}
	}
	g.w.claim(node, c)
	g.applyUpdate(nil, guestwire.News{Statements: g.w.host.MeshStatements(pub("olga"))})
	_, err := g.endRound(false)
	check(g.w.t, err)
}

func (g movingGuest) locate(nodes ...string) {
	var where []guestwire.Location
	for i, node := range nodes {
		where = append(where, guestwire.Location{Key: encodeKey(meshKey(node)), At: netip.AddrPortFrom(netip.AddrFrom4([4]byte{198, 18, 0, byte(i + 1)}), 51820)})
	}
	g.Locate(where)
}

func (g movingGuest) awaitRoute(node string, v4, v6 netip.Addr) {
	g.w.t.Helper()
	testwait.Until(g.w.t, time.Minute, v4.String()+" leads to the guest on node "+node, func() bool {
		peers, err := g.dev.Peers()
		return err == nil && slices.ContainsFunc(peers, func(p wg.Status) bool {
			return strings.TrimSpace(string(p.Key[:])) == node && slices.Contains(p.Addresses, v4) && slices.Contains(p.Addresses, v6)
		})
	})
}

func TestAPeersAddressFollowsIt(t *testing.T) {
	g := startMovingGuest(t, func(*world, wg.Space, *guestwire.Config) {})
	g.locate("two", "three")
	g.claim("one", 0, "one", 1)
	g.claim("two", 1, "two", 1)
	v4, v6 := g.on("two", 1)
	g.awaitRoute("two", v4, v6)
	g.claim("three", 1, "two", 2)
	g.awaitRoute("three", v4, v6)
	g.locate("two") // a partition
	g.awaitRoute("two", v4, v6)
	g.locate("three")
	g.w.member(stmt.MemberBody{Key: pub("two"), Revoked: true})
	g.claim("three", 1, "two", 3)
	g.awaitRoute("three", v4, v6)
	if got := g.dev.addresses(); len(got) != 2 || len(g.dev.sources) != 0 {
		t.Errorf("a guest that never moved has the addresses %v and the sources %v", got, g.dev.sources)
	}
}

func TestAMovedGuestHasItsSlotsAddress(t *testing.T) {
	g := startMovingGuest(t, func(w *world, space wg.Space, cfg *guestwire.Config) {
		cfg.Mesh.Home = pub("three") // it has no claim, so its admission must come along with the guest's
		cfg.Mesh.HomeAddress = space.Candidate4(Pin{Node: pub("three"), Instance: w.id}.identity(), 0).String()
	})
	slot4, slot6 := g.on("three", 0)
	node4, node6 := g.on("one", 0)
	peer4, peer6 := g.on("two", 1)
	check := func(when string, sources map[netip.Addr]netip.Addr, addresses ...netip.Addr) {
		t.Helper()
		got := maps.Clone(g.dev.sources)
		maps.DeleteFunc(got, func(to, _ netip.Addr) bool { return len(sources) > 0 && to != peer4 && to != peer6 })
		if !slices.Equal(g.dev.addresses(), addresses) || !maps.Equal(got, sources) {
			t.Errorf("%s: addresses %v, sources %v; want %v, %v", when, g.dev.addresses(), got, addresses, sources)
		}
	}
	check("at the boot", nil, slot6, slot4, node6)
	fromNode := map[netip.Addr]netip.Addr{peer4: node4, peer6: node6}
	g.claim("one", 0, "three", 2)
	g.claim("two", 1, "two", 1)
	check("beside a peer", nil, slot6, slot4, node6, node4)
	g.claim("three", 0, "three", 3)
	check("after handing over", fromNode, slot6, slot4, node6, node4)
}

func TestGuestBesideTheOldVMSendsFromAddressesOfItsKey(t *testing.T) {
	g := startMovingGuest(t, func(_ *world, _ wg.Space, cfg *guestwire.Config) { cfg.Mesh.Beside = true })
	identity := append([]byte("k"), g.public[:]...)
	own4, own6 := g.space.Candidate4(identity, 0), g.space.Address6(identity)
	slot4, slot6 := g.on("one", 0)
	peer4, peer6 := g.on("two", 1)
	g.w.claim("one", crdt.Claim{Generation: 1, MeshKey: encodeKey(meshKey("old")), Address: slot4.String(), Follows: true, Release: crdt.ReleaseState{NextKey: g.key}})
	g.claim("two", 1, "two", 1)
	if g.dev.sources[peer4] != own4 || g.dev.sources[peer6] != own6 || g.checkJoined() != nil {
		t.Errorf("beside the old VM: sources %v, want %v and %v; %v", g.dev.sources, own4, own6, g.checkJoined())
	}
	g.claim("one", 0, "one", 1)
	if want := []netip.Addr{slot6, slot4, own6, own4}; len(g.dev.sources) != 0 || !slices.Equal(g.dev.addresses(), want) {
		t.Errorf("after the switch: sources %v, addresses %v; want none, and %v", g.dev.sources, g.dev.addresses(), want)
	}
}

func TestAPeersNextVMKeepsItsAddressesAfterTheSwitch(t *testing.T) {
	g := startMovingGuest(t, func(*world, wg.Space, *guestwire.Config) {})
	next := meshKey("next")
	identity := append([]byte("k"), next[:]...)
	next4, next6 := g.space.Candidate4(identity, 0), g.space.Address6(identity)
	slot4, slot6 := g.on("two", 1)
	g.locate("two", "next")
	peer := crdt.Claim{Slot: 1, Generation: 1, MeshKey: encodeKey(meshKey("two")), Address: slot4.String(), Follows: true, Release: crdt.ReleaseState{NextKey: encodeKey(next)}}
	g.w.claim("two", peer)
	g.claim("one", 0, "one", 1)
	g.awaitRoute("two", slot4, slot6)
	g.awaitRoute("next", next4, next6)
	peer.MeshKey, peer.Release = encodeKey(next), crdt.ReleaseState{StartedBeside: true}
	g.w.claim("two", peer)
	g.claim("one", 0, "one", 1)
	g.awaitRoute("next", slot4, slot6)
	g.awaitRoute("next", next4, next6)
}
