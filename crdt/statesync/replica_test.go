package statesync

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// fakeNet connects replicas in memory. Gossip reaches every replica that is not cut off, or none if
// lossy is set.
type fakeNet struct {
	mu    sync.Mutex
	ends  map[peer.ID]*fakeEnd
	cut   map[peer.ID]bool
	lossy bool
}

type fakeEnd struct {
	net      *fakeNet
	id       peer.ID
	r        *Replica
	validate func(context.Context, peer.ID, []byte) bool
	handle   func(context.Context, peer.ID, net.Conn)
}

func newFakeNet() *fakeNet {
	return &fakeNet{ends: map[peer.ID]*fakeEnd{}, cut: map[peer.ID]bool{}}
}

func (n *fakeNet) end(key stmt.Key) *fakeEnd {
	n.mu.Lock()
	defer n.mu.Unlock()
	e := &fakeEnd{net: n, id: peer.ID(key.PeerID())}
	n.ends[e.id] = e
	return e
}

func (n *fakeNet) setCut(key stmt.Key, cut bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut[peer.ID(key.PeerID())] = cut
}

func (e *fakeEnd) reachable() []*fakeEnd {
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	var out []*fakeEnd
	for id, o := range e.net.ends {
		if id != e.id && !e.net.cut[id] && !e.net.cut[e.id] && o.handle != nil {
			out = append(out, o)
		}
	}
	slices.SortFunc(out, func(a, b *fakeEnd) int { return strings.Compare(string(a.id), string(b.id)) })
	return out
}

func (e *fakeEnd) Peers() []peer.ID {
	var out []peer.ID
	for _, o := range e.reachable() {
		out = append(out, o.id)
	}
	return out
}

func (e *fakeEnd) Open(ctx context.Context, p peer.ID, proto string) (net.Conn, error) {
	for _, o := range e.reachable() {
		if o.id == p {
			a, b := net.Pipe()
			go o.handle(context.WithoutCancel(ctx), e.id, b)
			return a, nil
		}
	}
	return nil, fmt.Errorf("%s is not reachable", p)
}

func (e *fakeEnd) Handle(_ string, h func(context.Context, peer.ID, net.Conn)) {
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	e.handle = h
}

func (e *fakeEnd) Subscribe(_ context.Context, _ string, validate func(context.Context, peer.ID, []byte) bool) error {
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	e.validate = validate
	return nil
}

func (e *fakeEnd) Publish(ctx context.Context, _ string, msg []byte) error {
	e.net.mu.Lock()
	lossy := e.net.lossy
	e.net.mu.Unlock()
	for _, o := range e.reachable() {
		if !lossy && o.validate != nil {
			o.validate(ctx, e.id, msg)
		}
	}
	return nil
}

// hello lets a new replica and the existing ones admit each other, as a new connection does.
func (n *fakeNet) hello(t *testing.T, w *world, end *fakeEnd, r *Replica) {
	t.Helper()
	admission := map[stmt.Key][]byte{}
	for _, raw := range w.raws {
		if m, err := stmt.CheckMember(raw, w.net, w.root); err == nil && m.Role == stmt.RoleNode && !m.Revoked {
			admission[m.Key] = raw
		}
	}
	n.mu.Lock()
	var others []*Replica
	for _, o := range n.ends {
		if o.r != nil {
			others = append(others, o.r)
		}
	}
	end.r = r
	n.mu.Unlock()
	admit := func(at *Replica, key stmt.Key) {
		if raw := admission[key]; raw != nil {
			if _, _, err := at.Admit(context.Background(), raw, stmt.Key{}); err != nil {
				t.Fatal(err)
			}
		}
	}
	for _, o := range others {
		admit(o, r.key)
		admit(r, o.key)
	}
}

// start opens and runs a replica of w's network in dir; stop ends it.
func start(t *testing.T, w *world, n *fakeNet, name, dir string) (r *Replica, stop func()) {
	t.Helper()
	end := n.end(pub(name))
	r, err := Open(ReplicaConfig{
		Dir: dir, Key: keyOf(name), Network: w.net, Root: w.root, RootKey: keyOf("root"), Engine: crdt.NewModel(),
		Gossip: end, Streams: end, SyncInterval: 100 * time.Millisecond,
	})
	if err != nil {
		t.Fatal(err)
	}
	n.hello(t, w, end, r)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- r.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("%s: run: %v", name, err)
		}
		n.mu.Lock()
		if n.ends[end.id] == end {
			delete(n.ends, end.id)
		}
		n.mu.Unlock()
	})
	t.Cleanup(stop)
	return r, stop
}

func sameViews(rs ...*Replica) func() bool {
	return func() bool {
		want := render(rs[0].View())
		return !slices.ContainsFunc(rs, func(r *Replica) bool { return render(r.View()) != want })
	}
}

// Statements reach every replica by gossip, and by anti-entropy after losses or a partition.
func TestReplicasConverge(t *testing.T) {
	for _, lossy := range []bool{false, true} {
		t.Run(fmt.Sprintf("lossy=%v", lossy), func(t *testing.T) {
			w, n, ctx := newWorld(t), newFakeNet(), context.Background()
			n.lossy = lossy
			var rs []*Replica
			for i := range 4 {
				name := fmt.Sprintf("n%d", i)
				w.admit(name, stmt.RoleNode)
				r, _ := start(t, w, n, name, t.TempDir())
				rs = append(rs, r)
			}
			w.admit("olga", stmt.RoleOwner)
			if _, err := rs[0].Submit(ctx, w.raws...); err != nil {
				t.Fatal(err)
			}
			for i, r := range rs {
				testwait.Until(t, waitLimit, "membership everywhere", func() bool {
					return r.View().IsMember(r.key, stmt.RoleNode) && r.View().IsMember(pub("olga"), stmt.RoleOwner)
				})
				if err := r.SetNode(ctx, crdt.Node{Version: fmt.Sprint(i)}); err != nil {
					t.Fatal(err)
				}
			}
			n.setCut(pub("n3"), true)
			a := w.author("olga", nil)
			id, raws, err := a.Create(appspec.Spec{Name: "hello", Replicas: 2})
			if err != nil {
				t.Fatal(err)
			}
			if _, err := rs[1].Submit(ctx, raws...); err != nil {
				t.Fatal(err)
			}
			if err := rs[1].SetClaims(ctx, []crdt.Claim{{Instance: id, Phase: crdt.ClaimClaimed}}); err != nil {
				t.Fatal(err)
			}
			n.setCut(pub("n3"), false)
			testwait.Until(t, waitLimit, "the claim reaches every replica", func() bool {
				return !slices.ContainsFunc(rs, func(r *Replica) bool { return len(r.View().Claims(id)) != 1 })
			})
			raws, err = a.Delete(id)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := rs[2].Submit(ctx, raws...); err != nil {
				t.Fatal(err)
			}
			testwait.Until(t, waitLimit, "the deletion reaches every replica, and the views are equal", func() bool {
				return len(rs[3].View().Instances()) == 0 && sameViews(rs...)()
			})
		})
	}
}

// A restart loads the state from disk, takes a higher epoch, and does not republish unchanged
// claims.
func TestRestart(t *testing.T) {
	w, n, ctx, dir := newWorld(t), newFakeNet(), context.Background(), t.TempDir()
	w.admit("n1", stmt.RoleNode)
	w.admit("olga", stmt.RoleOwner)
	id, raws, err := w.author("olga", nil).Create(appspec.Spec{Name: "hello"})
	if err != nil {
		t.Fatal(err)
	}
	r, stop := start(t, w, n, "n1", dir)
	if _, err := r.Submit(ctx, append(w.raws, raws...)...); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(r.cfg); err == nil {
		t.Fatal("Open succeeded on a directory that is in use")
	}
	two := []crdt.Claim{{Instance: id, Slot: 0, Phase: crdt.ClaimRunning}, {Instance: id, Slot: 1, Phase: crdt.ClaimRunning}}
	if err := r.SetClaims(ctx, two); err != nil {
		t.Fatal(err)
	}
	if err := r.SetNode(ctx, crdt.Node{Version: "1"}); err != nil {
		t.Fatal(err)
	}
	before, size := render(r.View()), r.Stats().LogBytes
	if err := r.SetClaims(ctx, two); err != nil || r.Stats().LogBytes != size {
		t.Fatalf("setting unchanged claims failed or wrote to the log (%v)", err)
	}
	stop()

	r, stop = start(t, w, n, "n1", dir)
	if got := render(r.View()); got != before {
		t.Fatalf("after restart:%s", diffLines(before, got))
	}
	if err := r.SetClaims(ctx, two[:1]); err != nil {
		t.Fatal(err)
	}
	if err := r.SetNode(ctx, crdt.Node{Version: "1"}); err != nil {
		t.Fatal(err)
	}
	v := r.View()
	if c := v.Claims(id); len(c) != 1 || c[0].Slot != 0 || c[0].Epoch != 1 {
		t.Fatalf("the claims after the restart are %+v, want one for slot 0 in epoch 1", c)
	}
	if node, _ := v.Node(pub("n1")); node.Epoch != 2 {
		t.Fatalf("node register of epoch %d after restart, want 2", node.Epoch)
	}
	stop()
}

// A node that lost its disk takes an epoch above the one that its peers know, and tombstones its
// old claims.
func TestLostDisk(t *testing.T) {
	w, n, ctx := newWorld(t), newFakeNet(), context.Background()
	w.admit("n1", stmt.RoleNode)
	w.admit("n2", stmt.RoleNode)
	w.admit("olga", stmt.RoleOwner)
	id, raws, err := w.author("olga", nil).Create(appspec.Spec{Name: "hello"})
	if err != nil {
		t.Fatal(err)
	}
	all := append(w.raws, raws...)
	keep, _ := start(t, w, n, "n2", t.TempDir())
	dir := t.TempDir()
	for range 3 {
		r, stop := start(t, w, n, "n1", dir)
		if _, err := r.Submit(ctx, all...); err != nil {
			t.Fatal(err)
		}
		if err := r.SetNode(ctx, crdt.Node{Version: "old"}); err != nil {
			t.Fatal(err)
		}
		if err := r.SetClaims(ctx, []crdt.Claim{{Instance: id, Phase: crdt.ClaimRunning}}); err != nil {
			t.Fatal(err)
		}
		testwait.Until(t, waitLimit, "the peer has the claim", func() bool { return len(keep.View().ClaimsBy(pub("n1"))) == 1 })
		stop()
	}

	n.setCut(pub("n1"), true)
	r, _ := start(t, w, n, "n1", t.TempDir())
	if _, err := r.Submit(ctx, all...); err != nil {
		t.Fatal(err)
	}
	if err := r.SetNode(ctx, crdt.Node{Version: "new"}); err != nil { // epoch 1, while the peers have epoch 3
		t.Fatal(err)
	}
	if err := r.SetClaims(ctx, nil); err != nil {
		t.Fatal(err)
	}
	n.setCut(pub("n1"), false)
	testwait.Until(t, waitLimit, "the peer receives the state of the restarted n1", func() bool {
		node, ok := keep.View().Node(pub("n1"))
		return ok && node.Version == "new" && node.Epoch == 4 && len(keep.View().ClaimsBy(pub("n1"))) == 0
	})
}

// Watch sends the current view first, and eventually the latest.
func TestWatch(t *testing.T) {
	w, n := newWorld(t), newFakeNet()
	r, _ := start(t, w, n, "n1", t.TempDir())
	ctx, cancel := context.WithCancel(context.Background())
	ch := r.Watch(ctx)
	if v := <-ch; len(v.Members()) != 0 {
		t.Fatal("the first view is not the current one")
	}
	for i := range 20 {
		if _, err := r.Submit(context.Background(), w.admit(fmt.Sprintf("m%d", i), stmt.RoleNode)); err != nil {
			t.Fatal(err)
		}
	}
	last := uint64(0)
	for v := range ch {
		if v.Version() < last {
			t.Fatal("Watch sent an older view after a newer one")
		}
		last = v.Version()
		if len(v.Members()) == 20 {
			break
		}
	}
	cancel()
	for range ch { // closed once ctx has ended
	}
}

// The log is rewritten without loss when most of it is superseded.
func TestCompaction(t *testing.T) {
	w, n, ctx, dir := newWorld(t), newFakeNet(), context.Background(), t.TempDir()
	r, stop := start(t, w, n, "n1", dir)
	if _, err := r.Submit(ctx, w.admit("n1", stmt.RoleNode)); err != nil {
		t.Fatal(err)
	}
	big := strings.Repeat("x", 6000)
	for i := range 400 {
		body, err := crdt.EncodeNode(crdt.Node{Version: fmt.Sprint(i), Region: big}, crdt.Version{})
		if err != nil {
			t.Fatal(err)
		}
		raw := w.register("n1", stmt.KindNode, 1, uint64(i+1), body, nil)
		if _, err := r.mergeFromPeer("", [][]byte{raw}, testNow); err != nil {
			t.Fatal(err)
		}
	}
	testwait.Until(t, waitLimit, "a compacted log", func() bool { return r.Stats().LogBytes < compactAbove })
	before := render(r.View())
	stop()
	r, stop = start(t, w, n, "n1", dir)
	defer stop()
	if got := render(r.View()); got != before {
		t.Fatalf("after compaction:%s", diffLines(before, got))
	}
}

// deafEnd is a transport whose Subscribe fails.
type deafEnd struct {
	fakeEnd
	err error
}

func (e *deafEnd) Subscribe(context.Context, string, func(context.Context, peer.ID, []byte) bool) error {
	return e.err
}

// Run returns nil if it is cancelled while it subscribes, and otherwise the subscription's error.
func TestRunCancelledWhileSubscribing(t *testing.T) {
	over, cancel := context.WithCancel(t.Context())
	cancel()
	for _, c := range []struct {
		ctx  context.Context
		fail bool
	}{{over, false}, {t.Context(), true}} {
		r, err := openReplica(ReplicaConfig{Key: keyOf("n1"), Network: stmt.NewNetworkID("deaf", stmt.Key{}), Engine: crdt.NewModel(), Gossip: &deafEnd{err: net.ErrClosed}}, newMemFS(1))
		if err != nil {
			t.Fatal(err)
		}
		if err := r.Run(c.ctx); (err != nil) != c.fail {
			t.Errorf("context cancelled: %v; Run wrongly returned %v", c.ctx.Err() != nil, err)
		}
	}
}

func TestConcurrentClientsCannotExceedTheLimitOfInstances(t *testing.T) {
	w := newWorld(t)
	w.admit("n", stmt.RoleNode)
	w.admit("olga", stmt.RoleOwner)
	r, _ := start(t, w, newFakeNet(), "n", t.TempDir())
	create := func(a *crdt.Author) [][]byte {
		_, raws, err := a.Create(appspec.Spec{Name: "app"})
		if err != nil {
			t.Fatal(err)
		}
		return raws
	}
	const free, clients = 3, 10
	for a := w.author("olga", nil); len(a.Instances()) < crdt.MaxInstances-free; {
		w.raws = append(w.raws, create(a)...)
	}
	if _, err := r.Submit(t.Context(), w.raws...); err != nil {
		t.Fatal(err)
	}
	known, answers := r.OwnerStatements(pub("olga")), make(chan error, clients)
	for range clients {
		raws := create(w.author("olga", known))
		go func() {
			_, err := r.Submit(t.Context(), raws...)
			answers <- err
		}()
	}
	refused := 0
	for range clients {
		if errors.As(<-answers, new(crdt.LimitError)) {
			refused++
		}
	}
	if have := len(r.View().Instances()); refused != clients-free || have != crdt.MaxInstances {
		t.Errorf("%d clients were refused, and the owner has %d instances", refused, have)
	}
}
