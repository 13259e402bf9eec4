package reconcile

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"
	mh "github.com/multiformats/go-multihash"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// hub is a network in memory: streams are pipes, gossip is a call. A node that
// is cut off reaches nobody.
type hub struct {
	mu    sync.Mutex
	nodes map[peer.ID]*endpoint
}

// endpoint is one node's transport: statesync.Gossip, statesync.Streams and Streams.
type endpoint struct {
	hub *hub
	id  peer.ID

	cut      bool // protected by hub.mu
	mute     bool // protected by hub.mu: connections stay open but carry nothing
	handlers map[string]func(context.Context, peer.ID, net.Conn)
	topics   map[string]func(context.Context, peer.ID, []byte) bool
	open     map[net.Conn]bool
}

func newHub() *hub { return &hub{nodes: map[peer.ID]*endpoint{}} }

// join adds a node, or replaces one that died.
func (h *hub) join(k stmt.Key) *endpoint {
	h.mu.Lock()
	defer h.mu.Unlock()
	e := &endpoint{
		hub: h, id: PeerOf(k), handlers: map[string]func(context.Context, peer.ID, net.Conn){},
		topics: map[string]func(context.Context, peer.ID, []byte) bool{}, open: map[net.Conn]bool{},
	}
	h.nodes[e.id] = e
	return e
}

// setCut takes the node off the network and closes its streams, or reconnects it.
func (e *endpoint) setCut(cut bool) {
	e.hub.mu.Lock()
	defer e.hub.mu.Unlock()
	e.cut = cut
	for c := range e.open {
		c.Close()
	}
	clear(e.open)
}

// setMute makes the node's connections drop everything, or work again.
func (e *endpoint) setMute(mute bool) {
	e.setCut(false) // its streams end
	e.hub.mu.Lock()
	defer e.hub.mu.Unlock()
	e.mute = mute
}

func (e *endpoint) Peers() []peer.ID {
	e.hub.mu.Lock()
	defer e.hub.mu.Unlock()
	var out []peer.ID
	for id, o := range e.hub.nodes {
		if o != e && !o.cut && !e.cut {
			out = append(out, id)
		}
	}
	slices.Sort(out)
	return out
}

var errUnreachable = errors.New("unreachable")

func (e *endpoint) Open(_ context.Context, p peer.ID, proto string) (net.Conn, error) {
	e.hub.mu.Lock()
	defer e.hub.mu.Unlock()
	o := e.hub.nodes[p]
	if o == nil || o.cut || e.cut || o.mute || e.mute || o.handlers[proto] == nil {
		return nil, errUnreachable
	}
	a, b := net.Pipe()
	e.open[a], o.open[b] = true, true
	go o.handlers[proto](context.Background(), e.id, b)
	return a, nil
}

func (e *endpoint) Handle(proto string, h func(ctx context.Context, from peer.ID, c net.Conn)) {
	e.hub.mu.Lock()
	defer e.hub.mu.Unlock()
	e.handlers[proto] = h
}

func (e *endpoint) Publish(ctx context.Context, topic string, msg []byte) error {
	e.hub.mu.Lock()
	var to []func(context.Context, peer.ID, []byte) bool
	for _, o := range e.hub.nodes {
		if o != e && !o.cut && !e.cut && !o.mute && !e.mute && o.topics[topic] != nil {
			to = append(to, o.topics[topic])
		}
	}
	e.hub.mu.Unlock()
	for _, f := range to {
		f(ctx, e.id, slices.Clone(msg))
	}
	return nil
}

func (e *endpoint) Subscribe(_ context.Context, topic string, f func(context.Context, peer.ID, []byte) bool) error {
	e.hub.mu.Lock()
	defer e.hub.mu.Unlock()
	e.topics[topic] = f
	return nil
}

// gate is a State whose writes can be made to fail, and are counted.
type gate struct {
	State
	mu     sync.Mutex
	err    error
	writes int // of claims
	late   bool
	behind int // views are delayed by this many writes of claims
	said   [][]crdt.Claim
	free   chan struct{} // closed and renewed at each write; nil: nobody waits
}

// delayViews delays each later view until n more writes of claims have happened.
func (g *gate) delayViews(n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.behind, g.said, g.free = n, nil, make(chan struct{})
}

// awaitRelease returns when a view of the current write may be delivered.
func (g *gate) awaitRelease(ctx context.Context) {
	g.mu.Lock()
	until := g.writes + g.behind
	for g.free != nil && g.writes < until && ctx.Err() == nil {
		next := g.free
		g.mu.Unlock()
		select {
		case <-next:
		case <-ctx.Done():
		}
		g.mu.Lock()
	}
	g.mu.Unlock()
}

// Watch delivers only the first view if the gate is late, as if later ones had not arrived yet.
func (g *gate) Watch(ctx context.Context) <-chan *crdt.View {
	views := g.State.Watch(ctx)
	if !g.late {
		out := make(chan *crdt.View, 1)
		go func() {
			defer close(out)
			for v := range views {
				g.awaitRelease(ctx)
				select {
				case out <- v:
				case <-ctx.Done():
				}
			}
		}()
		return out
	}
	first := make(chan *crdt.View, 1)
	first <- <-views
	return first
}

func (g *gate) setFail(err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.err = err
}

func (g *gate) fails() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.err
}

func (g *gate) SetNode(ctx context.Context, n crdt.Node) error {
	if err := g.fails(); err != nil {
		return err
	}
	return g.State.SetNode(ctx, n)
}

func (g *gate) SetClaims(ctx context.Context, claims []crdt.Claim) error {
	if err := g.fails(); err != nil {
		return err
	}
	err := g.State.SetClaims(ctx, claims)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.writes++
	if g.free != nil {
		g.said = append(g.said, slices.Clone(claims))
		close(g.free)
		g.free = make(chan struct{})
	}
	return err
}

// counters count a reconciler's calls to the other parts of its node.
type counters struct {
	VMs
	Liveness
	steps, syncs atomic.Int64
	expected     atomic.Pointer[[]vmspec.VM]
	syncFails    atomic.Bool
}

func (c *counters) SetInterest(nodes []stmt.Key) {
	c.steps.Add(1)
	c.Liveness.SetInterest(nodes)
}

func (c *counters) Sync(ctx context.Context, desired []vmspec.VM) error {
	c.syncs.Add(1)
	if c.syncFails.Load() {
		return errSync
	}
	return c.VMs.Sync(ctx, desired)
}

// partCounters are counters as one of the two parts, which have a method of the
// same name.
type (
	countedVMs      struct{ *counters }
	countedLiveness struct{ *counters }
)

func (c countedVMs) Changed() <-chan struct{}      { return c.VMs.Changed() }
func (c countedLiveness) Changed() <-chan struct{} { return c.Liveness.Changed() }

// library has all packs of a test. A fakeStore has one node's part of them.
type library struct {
	mu    sync.Mutex
	roots map[string]*rootnode.Root
	fail  map[string]error // fetches of these packs fail
}

type fakeStore struct {
	lib *library

	mu      sync.Mutex
	here    map[string]bool
	fetches int
	pinned  map[string]bool
	kept    [][]cid.Cid // what each GC was told to keep
}

func cidOf(name string) cid.Cid {
	sum, err := mh.Sum([]byte(name), mh.SHA2_256, -1)
	if err != nil {
		panic(err)
	}
	return cid.NewCidV1(cid.DagCBOR, sum)
}

func entry(kind string) rootnode.Entry {
	return rootnode.Entry{Kind: kind, Root: cidOf(kind), Size: 1, Format: "squashfs"}
}

func newLibrary() *library {
	return &library{roots: map[string]*rootnode.Root{}, fail: map[string]error{}}
}

// add puts a pack into the library and returns its CID.
func (l *library) add(name string, run rootnode.RunConfig) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := cidOf(name).String()
	l.roots[c] = &rootnode.Root{Name: name, Base: cidOf("base"), Layers: []rootnode.Entry{entry("top"), entry("bottom")}, Run: run}
	return c
}

func (l *library) setFail(c string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fail[c] = err
}

func newFakeStore(l *library) *fakeStore {
	return &fakeStore{lib: l, here: map[string]bool{}, pinned: map[string]bool{}}
}

func (s *fakeStore) Pack(_ context.Context, c cid.Cid) (*rootnode.Root, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.here[c.String()] {
		return nil, store.ErrNotFound
	}
	s.lib.mu.Lock()
	defer s.lib.mu.Unlock()
	return s.lib.roots[c.String()], nil
}

func (s *fakeStore) Base(context.Context, cid.Cid) (*rootnode.Base, error) {
	return &rootnode.Base{Kernel: entry("kernel"), Initrd: entry("initrd"), Modules: entry("modules"), Rootfs: entry("rootfs")}, nil
}

func (s *fakeStore) Path(e rootnode.Entry) (string, error) { return "/store/" + e.Kind, nil }

func (s *fakeStore) List(context.Context) ([]store.Info, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []store.Info
	for c := range s.here {
		id, err := cid.Decode(c)
		if err != nil {
			return nil, err
		}
		out = append(out, store.Info{CID: id, Kind: "pack", Complete: true, Pinned: s.pinned[c]})
	}
	return out, nil
}

func (s *fakeStore) Fetch(_ context.Context, c cid.Cid, o store.FetchOptions) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fetches++
	s.lib.mu.Lock()
	defer s.lib.mu.Unlock()
	if err := s.lib.fail[c.String()]; err != nil {
		return err
	}
	if s.lib.roots[c.String()] == nil {
		return fmt.Errorf("pack %s: %w", c, store.ErrNoPeer)
	}
	if o.Progress != nil {
		o.Progress(store.Progress{})
		o.Progress(store.Progress{Total: 100, Local: 30})
	}
	s.here[c.String()] = true
	if !o.NoPin {
		s.pinned[c.String()] = true
	}
	return nil
}

// drop loses a pack.
func (s *fakeStore) drop(c string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.here, c)
}

func (s *fakeStore) GC(_ context.Context, keep func() []cid.Cid) (int64, error) {
	kept := keep()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.kept = append(s.kept, kept)
	for c := range s.here {
		if !s.pinned[c] && !slices.ContainsFunc(kept, func(k cid.Cid) bool { return k.String() == c }) {
			delete(s.here, c)
		}
	}
	return 0, nil
}

// within polls until check returns nil.
func within(t *testing.T, d time.Duration, what string, check func() error) {
	t.Helper()
	// A node that is stalled by other load concludes that it slept, and may then plan nothing for
	// half a minute.
	testwait.UntilNil(t, d+40*time.Second, what, check)
}

func keyOf(n byte) ed25519.PrivateKey {
	seed := make([]byte, ed25519.SeedSize)
	seed[0] = n
	return ed25519.NewKeyFromSeed(seed)
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

var errSync = errors.New("the VMs do not obey")
