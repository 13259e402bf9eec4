// Package confidential runs one confidential instance on the nodes of a live swarm, some of which lie.
//
// Each node runs production's key relay over its real streams, and each guest runs production's package custody.
// Their processors sign like real ones, and no host can make them sign anything false. The owner gives the key to
// one key keeper, and is offline from then on.
//
// A Fleet reports a Fault if a liar could read the key from any message of any guest, or if a guest accepts another
// key than the owner's.
//
// Not simulated: disks, and placement. A replica whose machine has died boots on another host within a second.
package confidential

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/fogvm/confidential/keyrelay"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/store/run"
)

// The owner names the first nodes of each kind as hosts. Further liars are only members.
const (
	honestHosts = 5
	lyingHosts  = 2
)

// Config configures a Fleet. Nodes are known by their index in Keys.
type Config struct {
	Network       custody.Network // admits every owner
	Keys          []ed25519.PrivateKey
	Honest, Liars []int // Honest must not be empty
	Replicas      int
	Voters        int // one of them lies; 0 means 3
}

// Fleet is the instance, its guests and their hosts. Only one goroutine may call its methods.
type Fleet struct {
	cfg   Config
	world *custodytest.World // makes the packs, and has the processor
	dir   string
	owner ed25519.PrivateKey
	nodes []*node
	hosts []*node // the honest ones first

	isOwnerOffline bool

	// Ship sets these, before any guest exists.
	view      *crdt.View
	spec      appspec.Spec
	key       instancekey.Key
	withdrawn release

	liars liars

	mu     sync.Mutex // for the fields below, the liars' memory and each node's guests
	boots  int64
	seen   map[string]int
	faults []Fault
}

// release is a pack, and the statements that have granted it.
type release struct {
	pack       string
	statements [][]byte
}

// node is a machine. Its guests outlive its daemon.
type node struct {
	i       int
	private ed25519.PrivateKey
	key     stmt.Key
	isLiar  bool
	guests  []*guest

	// These belong to its current or last daemon.
	ctx   context.Context
	net   *p2p.Node
	relay *keyrelay.Relay
	start func(func() error)
}

func (n *node) isUp() bool { return n.ctx != nil && n.ctx.Err() == nil }

// New returns a Fleet without an instance.
func New(t testing.TB, cfg Config) *Fleet {
	f := &Fleet{
		cfg: cfg, world: custodytest.New(t, run.ConfidentialOn), dir: t.TempDir(), owner: custodytest.PrivateKey("owner"), seen: map[string]int{},
	}
	f.liars.keys = []ed25519.PrivateKey{thiefKey}
	for i, private := range cfg.Keys {
		n := &node{i: i, private: private, key: stmt.KeyOf(private), isLiar: slices.Contains(cfg.Liars, i)}
		f.nodes = append(f.nodes, n)
	}
	for _, i := range slices.Concat(firstOf(cfg.Honest, honestHosts), firstOf(cfg.Liars, lyingHosts)) {
		f.hosts = append(f.hosts, f.nodes[i])
	}
	for _, i := range cfg.Liars {
		f.liars.keys = append(f.liars.keys, cfg.Keys[i])
	}
	return f
}

func firstOf[T any](list []T, n int) []T { return list[:min(len(list), n)] }

func (f *Fleet) hostKeys() []stmt.Key {
	return lists.Map(f.hosts, func(n *node) stmt.Key { return n.key })
}

func (f *Fleet) voterKeys() (keys []stmt.Key) {
	for _, i := range firstOf(slices.Concat(firstOf(f.cfg.Liars, 1), firstOf(f.cfg.Honest, honestHosts)), cmp.Or(f.cfg.Voters, 3)) {
		keys = append(keys, f.nodes[i].key)
	}
	return keys
}

// StartDaemon adds a relay to a daemon that runs until ctx ends. start runs a goroutine of that daemon.
func (f *Fleet) StartDaemon(ctx context.Context, i int, state *statesync.Replica, streams *p2p.Node, start func(func() error)) {
	n := f.nodes[i]
	relay, err := keyrelay.New(keyrelay.Config{
		Key: n.private, State: state, Dir: f.dir, // guests without disks sign no marks, so it stays empty
		Guests:  func() []keyrelay.Guest { return f.listForRelay(n) },
		Keepers: func(string) []stmt.Key { return f.hostKeys() },
		Dial: func(ctx context.Context, to stmt.Key) (net.Conn, error) {
			return streams.Open(ctx, peer.ID(to.PeerID()), keyrelay.Proto)
		},
	})
	if err != nil {
		start(func() error { return err })
		return
	}
	n.ctx, n.net, n.relay, n.start = ctx, streams, relay, start
	streams.Handle(keyrelay.Proto, func(ctx context.Context, from peer.ID, c net.Conn) {
		if f.isLying(n) {
			f.answerFalsely(ctx, c)
			return
		}
		key, _ := stmt.KeyOfPeerID(string(from)) // a member's ID has a key
		relay.Serve(ctx, key, c)
	})
	start(func() error { return relay.Run(ctx) })
}

// Ship submits the instance to a node, and then a second release. The owner thus withdraws the first one, whose
// runtime has a hole that gives a host the guest's key.
func (f *Fleet) Ship(ctx context.Context, to *statesync.Replica) error {
	author, err := authors.New(f.owner, f.cfg.Network.ID(), nil)
	if err != nil {
		return err
	}
	first := f.world.NewPack("app", "a runtime with a hole", run.ConfidentialOn)
	id, raws, err := author.Create(appspec.Spec{
		Name: "confidential", Replicas: f.cfg.Replicas, Operators: f.hostKeys(), Voters: f.voterKeys(),
		Replicate: appspec.ReplicateSync, Grant: custody.NewGrant(grantTime, false),
		Pack: first,
	})
	if err == nil {
		_, err = to.Submit(ctx, raws...)
	}
	if err != nil {
		return err
	}
	f.withdrawn = release{first, to.GrantStatements(id, f.hostKeys())}
	if raws, err = author.Set(id, func(s *appspec.Spec) { s.Pack = f.world.NewPack("app", "runtime", run.ConfidentialOn) }); err == nil {
		_, err = to.Submit(ctx, raws...)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.view, f.key = to.View(), instancekey.Derive(f.owner, id)
	f.spec, _ = f.view.Instance(id)
	return err
}

// grantTime is when the processors' certificates are judged, in Unix seconds. They are always valid.
const grantTime = 1_800_000_000

// Tend boots the guests that are missing, and lets the owner answer the first key keeper. Call it every second.
func (f *Fleet) Tend(rng *rand.Rand) error {
	up := slices.DeleteFunc(slices.Clone(f.hosts), func(n *node) bool { return !n.isUp() })
	for slot := range f.spec.Replicas {
		if slices.ContainsFunc(f.hosts, func(n *node) bool { return f.findGuest(n, replicaID(slot)) != nil }) {
			continue
		}
		// Every second replica runs on a liar, if one is up.
		fit := slices.DeleteFunc(slices.Clone(up), func(n *node) bool { return n.isLiar != (slot%2 == 1) })
		if len(fit) == 0 {
			fit = up
		}
		if len(fit) > 0 {
			f.addGuest(f.newGuest(fit[rng.IntN(len(fit))], replicaID(slot), f.replicaHost(slot)))
		}
	}
	for _, n := range up {
		if f.findGuest(n, keeperID) == nil {
			f.addGuest(f.newGuest(n, keeperID, f.keeperHost(f.spec.Pack)))
		}
		n.relay.Set([]keyrelay.Duty{{Instance: f.spec.ID, Keeper: keeperID, Roots: f.world.Roots(f.spec.Pack)}})
	}
	if f.isOwnerOffline {
		return nil
	}
	return f.answerAsOwner(f.hosts[0])
}

func (f *Fleet) answerAsOwner(n *node) error {
	requests, news := n.relay.Requests(f.spec.ID)
	if len(requests) == 0 || !requests[0].Evidence.Launch.IsKeeper() {
		return nil
	}
	owner := custody.NewOwner(f.cfg.Network.ID(), f.cfg.Network.Root, f.owner, f.world.Vendor())
	if err := owner.Learn(news); err != nil {
		return fmt.Errorf("the owner refuses the statements of n%d: %w", n.i, err)
	}
	answer, err := owner.Answer(requests[0])
	if err != nil {
		return fmt.Errorf("the owner refuses the key keeper of n%d: %w", n.i, err)
	}
	f.isOwnerOffline = true
	return n.relay.Answer(n.ctx, f.spec.ID, answer)
}

// LosePower ends a node's guests, and so they forget the key.
func (f *Fleet) LosePower(i int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.nodes[i].guests = nil
}

// Serving returns the honest nodes that are up and run a replica.
func (f *Fleet) Serving() (nodes []int) {
	for _, n := range f.hosts {
		if n.isUp() && !n.isLiar && slices.ContainsFunc(f.guestsOf(n), func(g *guest) bool { return g.id != keeperID }) {
			nodes = append(nodes, n.i)
		}
	}
	return nodes
}

// Waiting names the guests that lack the key, on the hosts that are up and do not lie yet.
func (f *Fleet) Waiting() (names []string) {
	for _, n := range f.hosts {
		if !n.isUp() || f.isLying(n) {
			continue
		}
		for _, g := range f.guestsOf(n) {
			if !g.hasKey.Load() {
				names = append(names, g.name)
			}
		}
	}
	return names
}

// Seen counts the rare events so far, by name.
func (f *Fleet) Seen() map[string]int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.seen)
}

func (f *Fleet) count(event string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.seen[event]++
}

// Fault is a broken promise about the key.
type Fault struct {
	IsLeak bool // or else a guest has accepted a false key
	What   string
}

// Faults returns the different faults so far, oldest first.
func (f *Fleet) Faults() []Fault {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.faults)
}

func (f *Fleet) report(fault Fault) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !slices.Contains(f.faults, fault) {
		f.faults = append(f.faults, fault)
	}
}
