package store

import (
	"context"
	"crypto/ed25519"
	"errors"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/ipfs/boxo/exchange"
	blocks "github.com/ipfs/go-block-format"
	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/store/rootnode"
)

// fakeNet is an in-memory network. Members respond at once unless a test makes them misbehave.
type fakeNet struct {
	mu        sync.Mutex
	members   map[peer.ID]*member
	connected bool                         // Peers returns all other members
	broke     map[peer.ID]int              // reports of wrong bytes, by peer
	asked     map[cid.Cid]map[peer.ID]bool // peers that asked for each entry
}

type member struct {
	store *Store
	sent  int // leaves
	// tamper may change or drop (nil) a leaf, or end the stream.
	tamper func(entry cid.Cid, leaf int, data []byte) ([]byte, error)
	// describe may change a block of a description.
	describe func(n int, data []byte) []byte
	noBulk   bool
}

func newFakeNet() *fakeNet {
	return &fakeNet{members: map[peer.ID]*member{}, broke: map[peer.ID]int{}, asked: map[cid.Cid]map[peer.ID]bool{}}
}

func (n *fakeNet) join(id peer.ID, s *Store) *member {
	n.mu.Lock()
	defer n.mu.Unlock()
	m := &member{store: s}
	n.members[id] = m
	s.SetFetcher(fakeFetcher{n, id})
	return m
}

func (n *fakeNet) get(id peer.ID) *member {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.members[id]
}

func (n *fakeNet) leavesSent(id peer.ID) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.members[id].sent
}

// fakeFetcher is one member's Fetcher.
type fakeFetcher struct {
	net *fakeNet
	id  peer.ID
}

func (f fakeFetcher) ID() peer.ID                                           { return f.id }
func (f fakeFetcher) Providers(context.Context, cid.Cid) ([]peer.ID, error) { return nil, nil }
func (f fakeFetcher) Peers() []peer.ID {
	f.net.mu.Lock()
	defer f.net.mu.Unlock()
	if !f.net.connected {
		return nil
	}
	return slices.Sorted(maps.Keys(f.net.members))
}
func (f fakeFetcher) Provide(context.Context, cid.Cid) error { return nil }
func (f fakeFetcher) Broke(p peer.ID, err error) {
	f.net.mu.Lock()
	defer f.net.mu.Unlock()
	f.net.broke[p]++
}

func (f fakeFetcher) Session(_ context.Context, from []peer.ID) (exchange.Fetcher, error) {
	return fakeSession{f.net, from}, nil
}

func (f fakeFetcher) Bulk(_ context.Context, from peer.ID) (Bulk, error) {
	m := f.net.get(from)
	if m == nil || m.noBulk {
		return nil, errors.New("peer is away or speaks no bulk")
	}
	return fakeBulk{f, m}, nil
}

type fakeBulk struct {
	f fakeFetcher
	m *member
}

func (b fakeBulk) Close() error { return nil }

func (b fakeBulk) Describe(ctx context.Context, root cid.Cid, recv func([]byte) (bool, error)) ([][]byte, []peer.ID, error) {
	n := 0
	done := errors.New("done")
	entries, err := b.m.store.Source().Describe(ctx, root, func(data []byte) error {
		if b.m.describe != nil {
			data = b.m.describe(n, append([]byte(nil), data...))
		}
		n++
		last, err := recv(data)
		if err == nil && last {
			return done
		}
		return err
	})
	if errors.Is(err, done) {
		// The last block was accepted. Append the result of Have.
		entries, err = b.m.store.Source().Describe(ctx, root, func([]byte) error { return nil })
	}
	if err != nil || entries == nil {
		return nil, nil, err
	}
	return b.Have(ctx, entries)
}

func (b fakeBulk) Have(ctx context.Context, entries []cid.Cid) (maps [][]byte, others []peer.ID, err error) {
	for _, c := range entries {
		m, err := b.m.store.Source().Have(ctx, c)
		if err != nil {
			return nil, nil, err
		}
		maps = append(maps, m)
	}
	b.f.net.mu.Lock()
	defer b.f.net.mu.Unlock()
	for _, c := range entries {
		if b.f.net.asked[c] == nil {
			b.f.net.asked[c] = map[peer.ID]bool{}
		}
		b.f.net.asked[c][b.f.id] = true
		for p := range b.f.net.asked[c] {
			if p != b.f.id {
				others = append(others, p)
			}
		}
	}
	return maps, others, nil
}

func (b fakeBulk) Read(ctx context.Context, next func(context.Context) (cid.Cid, int, int, bool), room func() []byte, recv func([]byte) error) error {
	for {
		entry, first, count, ok := next(ctx)
		if !ok {
			return ctx.Err()
		}
		leaf := first
		err := b.m.store.Source().Leaves(ctx, entry, first, count, func(data []byte) error {
			buf := room()
			if err := ctx.Err(); err != nil {
				return err
			}
			if b.m.tamper != nil {
				var err error
				if data, err = b.m.tamper(entry, leaf, data); err != nil {
					return err
				}
			}
			leaf++
			if data == nil {
				return recv(nil)
			}
			if len(data) != len(buf) {
				return errors.New("leaf of another size than declared")
			}
			b.f.net.mu.Lock()
			b.m.sent++
			b.f.net.mu.Unlock()
			copy(buf, data)
			return recv(buf)
		})
		if err != nil {
			return err
		}
	}
}

type fakeSession struct {
	net  *fakeNet
	from []peer.ID
}

func (s fakeSession) GetBlock(ctx context.Context, c cid.Cid) (blocks.Block, error) {
	for _, p := range s.from {
		if m := s.net.get(p); m != nil {
			if b, err := m.store.Blocks().Get(ctx, c); err == nil {
				return b, nil
			}
		}
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

func (s fakeSession) GetBlocks(ctx context.Context, cs []cid.Cid) (<-chan blocks.Block, error) {
	out := make(chan blocks.Block)
	go func() {
		defer close(out)
		for _, c := range cs {
			b, err := s.GetBlock(ctx, c)
			if err != nil {
				return
			}
			select {
			case out <- b:
			case <-ctx.Done():
				return
			}
		}
	}()
	return out, nil
}

func openStore(t testing.TB, dir string) *Store {
	t.Helper()
	s, err := Open(Config{Dir: dir, Stall: 500 * time.Millisecond, LockWait: 100 * time.Millisecond})
	check(t, err)
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Errorf("close store: %v", err)
		}
	})
	return s
}

// testKey is a signing key that depends on its name only.
func testKey(name string) ed25519.PrivateKey {
	seed := make([]byte, ed25519.SeedSize)
	copy(seed, name)
	return ed25519.NewKeyFromSeed(seed)
}

// randomBytes is size bytes that depend on seed only.
func randomBytes(seed uint64, size int) []byte {
	r := rand.New(rand.NewPCG(seed, 1))
	b := make([]byte, size)
	for i := 0; i+8 <= size; i += 8 {
		x := r.Uint64()
		for j := range 8 {
			b[i+j] = byte(x >> (8 * j))
		}
	}
	return b
}

func addBytes(t testing.TB, s *Store, data []byte, kind string) rootnode.Entry {
	t.Helper()
	path := filepath.Join(t.TempDir(), "image")
	check(t, os.WriteFile(path, data, 0o600))
	e, err := s.AddImage(t.Context(), path, kind, "raw")
	check(t, err)
	return e
}

// smallBase is a base of three chunks or so.
func smallBase(t testing.TB, s *Store) cid.Cid {
	t.Helper()
	c, err := s.PutBase(t.Context(), rootnode.Base{
		Name: "debian:12", Kernel: addBytes(t, s, randomBytes(1, 5000), "kernel"), Initrd: addBytes(t, s, randomBytes(2, 700), "initrd"),
		Rootfs: addBytes(t, s, randomBytes(3, 600<<10), "rootfs"), Packages: []string{"bash 5"}, Arch: "amd64",
	}, testKey("publisher"))
	check(t, err)
	return c
}

// packOf makes a pack with a small base and one layer of data.
func packOf(t testing.TB, s *Store, name string, layers ...[]byte) cid.Cid {
	t.Helper()
	r := rootnode.Root{Name: name, Base: smallBase(t, s), Run: rootnode.RunConfig{VCPU: 1, MemoryBytes: 512 << 20, DiskBytes: 5 << 30}}
	for _, data := range layers {
		r.Layers = append(r.Layers, addBytes(t, s, data, "layer"))
	}
	c, err := s.PutPack(t.Context(), r, testKey("owner"))
	check(t, err)
	return c
}

func mustFetch(t testing.TB, s *Store, c cid.Cid, from ...peer.ID) Progress {
	t.Helper()
	var last Progress
	if err := s.Fetch(t.Context(), c, FetchOptions{From: from, Progress: func(p Progress) { last = p }}); err != nil {
		t.Fatalf("fetch: %v", err)
	}
	return last
}

// checkPack reads all images of a pack and compares them with what they should be.
func checkPack(t testing.TB, s *Store, c cid.Cid, layers ...[]byte) {
	t.Helper()
	r, err := s.Pack(t.Context(), c)
	check(t, err)
	for i, want := range layers {
		path, err := s.Path(r.Layers[i])
		check(t, err)
		got, err := os.ReadFile(path)
		check(t, err)
		if string(got) != string(want) {
			t.Errorf("layer %d differs from the data that was stored", i)
		}
	}
	if err := s.Verify(t.Context(), c); err != nil {
		t.Error(err)
	}
}

// newOriginAndNode returns two empty stores that are the peers "origin" and "node" of one network.
func newOriginAndNode(t testing.TB) (net *fakeNet, origin, node *Store) {
	net, origin, node = newFakeNet(), openStore(t, t.TempDir()), openStore(t, t.TempDir())
	net.join("origin", origin)
	net.join("node", node)
	return net, origin, node
}

// check ends the test if a step that must succeed has failed.
func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
