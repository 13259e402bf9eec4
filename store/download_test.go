package store

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"
	bolt "go.etcd.io/bbolt"

	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/store/rootnode"
)

func TestFetchBringsAPackWithItsBase(t *testing.T) {
	net, origin, node := newOriginAndNode(t)
	layer := randomBytes(10, 5<<20)
	c := packOf(t, origin, "hello", layer)

	p := mustFetch(t, node, c, "origin")
	if p.Total != p.Done || p.Fetched != p.Total || p.Local != 0 {
		t.Errorf("final progress is %+v, want everything fetched from the peer", p)
	}
	checkPack(t, node, c, layer)
	whole, err := node.Complete(t.Context(), c)
	if err != nil || !whole {
		t.Errorf("complete = %v, %v", whole, err)
	}
	pins, err := node.Pins(t.Context())
	if err != nil || len(pins) != 1 || pins[0] != c {
		t.Errorf("pins = %v, %v", pins, err)
	}
	r, err := node.Pack(t.Context(), c)
	check(t, err)
	path, err := node.Path(r.Layers[0])
	check(t, err)
	if st, err := os.Stat(path); err != nil || st.Mode().Perm() != 0o444 {
		t.Errorf("image file: %v, %v", st.Mode(), err)
	}

	before := net.leavesSent("origin")
	if p := mustFetch(t, node, c, "origin"); p.Fetched != 0 {
		t.Errorf("the second fetch downloaded %d bytes, want 0", p.Fetched)
	}
	if n := net.leavesSent("origin") - before; n != 0 {
		t.Errorf("the second fetch downloaded %d leaves, want 0", n)
	}
}

func TestFetchWithoutNetworkOrPeer(t *testing.T) {
	node := openStore(t, t.TempDir())
	c := cidOf(cid.DagCBOR, []byte("nothing"))
	if err := node.Fetch(t.Context(), c, FetchOptions{}); !errors.Is(err, ErrNoPeer) {
		t.Errorf("without a network: %v", err)
	}
	net := newFakeNet()
	net.join("node", node)
	net.join("empty", openStore(t, t.TempDir()))
	if err := node.Fetch(t.Context(), c, FetchOptions{From: []peer.ID{"empty", "nobody"}}); !errors.Is(err, ErrNoPeer) {
		t.Errorf("fetch of a pack that no peer has: got %v, want ErrNoPeer", err)
	}
}

// No node record or DHT record names a provider, and the named peer lacks the pack. Only a
// connected member has it.
func TestFetchAsksConnectedMembers(t *testing.T) {
	node, holder := openStore(t, t.TempDir()), openStore(t, t.TempDir())
	layer := randomBytes(9, 300<<10)
	c := packOf(t, holder, "one", layer)
	net := newFakeNet()
	net.connected = true
	net.join("node", node)
	net.join("empty", openStore(t, t.TempDir()))
	net.join("holder", holder)
	mustFetch(t, node, c, "empty")
	checkPack(t, node, c, layer)
}

// Leaves that any local image has are copied, not fetched.
func TestFetchCopiesLocalChunks(t *testing.T) {
	_, origin, node := newOriginAndNode(t)
	old := randomBytes(20, 6<<20)
	updated := append([]byte("changed"), old...)
	mustFetch(t, node, packOf(t, origin, "app", old), "origin")
	p := mustFetch(t, node, packOf(t, origin, "app", updated), "origin")
	if p.Fetched > 1<<20 || p.Local < 4<<20 {
		t.Errorf("of %d bytes, %d came from the peer and %d from local images; want most of them local", p.Total, p.Fetched, p.Local)
	}
}

func TestFetchResumesAfterAbort(t *testing.T) {
	testtier.NeedSlow(t)
	for _, reopen := range []bool{false, true} {
		t.Run(fmt.Sprintf("reopen=%v", reopen), func(t *testing.T) {
			net := newFakeNet()
			origin := openStore(t, t.TempDir())
			net.join("origin", origin)
			layer := randomBytes(30, 24<<20)
			c := packOf(t, origin, "big", layer)
			dir := t.TempDir()
			node, err := Open(Config{Dir: dir, Stall: time.Second})
			check(t, err)
			net.join("node", node)
			ctx, cancel := context.WithCancel(t.Context())
			var sent atomic.Int64
			net.get("origin").tamper = func(_ cid.Cid, _ int, data []byte) ([]byte, error) {
				if sent.Add(int64(len(data))) > int64(len(layer))/2 {
					cancel()
				}
				return data, nil
			}
			if err := node.Fetch(ctx, c, FetchOptions{From: []peer.ID{"origin"}}); !errors.Is(err, context.Canceled) {
				t.Fatalf("aborted fetch: %v", err)
			}
			net.get("origin").tamper = nil
			r, err := origin.Pack(t.Context(), c)
			check(t, err)
			if _, err := node.Path(r.Layers[0]); !errors.Is(err, ErrIncomplete) {
				t.Errorf("Path of a half-fetched image: got %v, want ErrIncomplete", err)
			}
			if reopen {
				check(t, node.Close())
				node = openStore(t, dir)
				net.join("node", node)
			} else {
				t.Cleanup(func() { node.Close() })
			}
			p := mustFetch(t, node, c, "origin")
			if p.Fetched > p.Total*55/100 {
				t.Errorf("the resumed fetch downloaded %d of %d bytes, want about half at most", p.Fetched, p.Total)
			}
			checkPack(t, node, c, layer)
		})
	}
}

// A leaf that the journal does not list must be verified before it counts.
func TestResumeDistrustsWhatFollowsTheCheckpoint(t *testing.T) {
	_, origin, node := newOriginAndNode(t)
	layer := randomBytes(31, 4<<20)
	c := packOf(t, origin, "torn", layer)
	r, err := origin.Pack(t.Context(), c)
	check(t, err)
	e := r.Layers[0]
	// Simulate a power cut: the file has its full size and some valid and some invalid data, and
	// the journal is empty.
	torn := make([]byte, len(layer))
	copy(torn, layer[:2<<20])
	copy(torn[3<<20:], "garbage")
	record := newImageRecord(e, 0)
	check(t, node.db.Update(func(tx *bolt.Tx) error { return putImage(tx, &record) }))
	check(t, os.WriteFile(node.partPath(e.Root), torn, 0o600))
	p := mustFetch(t, node, c, "origin")
	if p.Fetched < 2<<20 || p.Fetched > p.Total-(1<<20) {
		t.Errorf("fetched %d of %d", p.Fetched, p.Total)
	}
	checkPack(t, node, c, layer)
}

func TestFetchesOfOnePackCoalesce(t *testing.T) {
	net, origin, node := newOriginAndNode(t)
	layer := randomBytes(40, 8<<20)
	c := packOf(t, origin, "one", layer)
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			if err := node.Fetch(t.Context(), c, FetchOptions{From: []peer.ID{"origin"}}); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	r, err := node.Pack(t.Context(), c)
	check(t, err)
	whole := countLeaves(t, node, c)
	if n := net.leavesSent("origin"); n != whole {
		t.Errorf("the origin sent %d leaves, want %d (%d layers)", n, whole, len(r.Layers))
	}
}

func mustLoadRoot(t *testing.T, s *Store, c cid.Cid) rootNode {
	t.Helper()
	n, err := s.loadRoot(c)
	check(t, err)
	return n
}

// Two packs that share a base and are fetched concurrently download and store it once.
func TestPacksShareTheirBase(t *testing.T) {
	_, origin, node := newOriginAndNode(t)
	a, b := packOf(t, origin, "a", randomBytes(50, 1<<20)), packOf(t, origin, "b", randomBytes(51, 1<<20))
	var wg sync.WaitGroup
	var fetched atomic.Int64
	for _, c := range []cid.Cid{a, b} {
		wg.Go(func() { fetched.Add(mustFetch(t, node, c, "origin").Fetched) })
	}
	wg.Wait()
	if want := int64(2<<20 + 600<<10 + 5700); fetched.Load() != want {
		t.Errorf("fetched %d bytes, want %d", fetched.Load(), want)
	}
	files, err := filepath.Glob(filepath.Join(node.cfg.Dir, "images", "*"))
	if err != nil || len(files) != 5 {
		t.Errorf("image files: %v, %v", files, err)
	}
}

// A chunk that repeats within an image is downloaded once.
func TestRepeatedChunksAreFetchedOnce(t *testing.T) {
	_, origin, node := newOriginAndNode(t)
	layer := []byte(strings.Repeat(string(randomBytes(60, 1<<20)), 8))
	c := packOf(t, origin, "zeros", layer, make([]byte, 9<<20))
	p := mustFetch(t, node, c, "origin")
	if p.Fetched > 4<<20 {
		t.Errorf("fetched %d of %d bytes, want repeated chunks fetched only once", p.Fetched, p.Total)
	}
	checkPack(t, node, c, layer, make([]byte, 9<<20))
}

func TestHostilePeersDoNotSpoilAFetch(t *testing.T) {
	testtier.NeedSlow(t)
	flip := func(_ cid.Cid, _ int, data []byte) ([]byte, error) {
		if data == nil {
			return nil, nil
		}
		bad := append([]byte(nil), data...)
		bad[len(bad)/2] ^= 1
		return bad, nil
	}
	for name, tamper := range map[string]func(cid.Cid, int, []byte) ([]byte, error){
		"wrong bytes":    flip,
		"too short":      func(_ cid.Cid, _ int, d []byte) ([]byte, error) { return d[:len(d)-1], nil },
		"too long":       func(_ cid.Cid, _ int, d []byte) ([]byte, error) { return append(d[:len(d):len(d)], 0), nil },
		"resets at once": func(cid.Cid, int, []byte) ([]byte, error) { return nil, errors.New("reset") },
		"lacks the data": func(cid.Cid, int, []byte) ([]byte, error) { return nil, nil },
		"resets at leaf 3": func(_ cid.Cid, i int, d []byte) ([]byte, error) {
			if i >= 3 {
				return nil, errors.New("reset")
			}
			return d, nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			net := newFakeNet()
			origin, liar, node := openStore(t, t.TempDir()), openStore(t, t.TempDir()), openStore(t, t.TempDir())
			net.join("origin", origin)
			net.join("liar", liar)
			net.join("node", node)
			layer := randomBytes(70, 6<<20)
			c := packOf(t, origin, "hello", layer)
			mustFetch(t, liar, c, "origin")
			net.get("liar").tamper = tamper
			mustFetch(t, node, c, "liar", "origin")
			checkPack(t, node, c, layer)
		})
	}
}

func TestHostileDescriptionsAreRefused(t *testing.T) {
	net := newFakeNet()
	origin, liar, node := openStore(t, t.TempDir()), openStore(t, t.TempDir()), openStore(t, t.TempDir())
	net.join("origin", origin)
	net.join("liar", liar)
	net.join("node", node)
	c := packOf(t, origin, "hello", randomBytes(80, 3<<20))
	mustFetch(t, liar, c, "origin")
	blocks := 0 // root, signature, base, signature, interior nodes
	_, err := liar.Source().Describe(t.Context(), c, func([]byte) error { blocks++; return nil })
	if err != nil || blocks < 6 {
		t.Fatalf("the description has %d blocks, want at least 6: %v", blocks, err)
	}
	for n := range blocks {
		net.get("liar").describe = func(i int, data []byte) []byte {
			if i == n {
				data[len(data)-1] ^= 1
			}
			return data
		}
		fresh := openStore(t, t.TempDir())
		net.join("fresh", fresh)
		err := fresh.Fetch(t.Context(), c, FetchOptions{From: []peer.ID{"liar"}})
		if !errors.Is(err, ErrCorrupt) {
			t.Errorf("block %d changed: %v", n, err)
		}
		if net.leavesSent("liar") != 0 {
			t.Errorf("block %d was corrupt, but leaves were still requested", n)
		}
		if net.broke["liar"] != n+1 {
			t.Errorf("block %d was corrupt: the lying peer has been reported %d times, want once per corrupt block", n, net.broke["liar"])
		}
		if infos, err := fresh.List(t.Context()); err != nil || len(infos) != 0 {
			t.Errorf("block %d changed: %v, %v", n, infos, err)
		}
	}
	mustFetch(t, node, c, "liar", "origin")
}

// A signed pack declares a file hash that does not match its chunks.
func TestWrongDeclaredHashLeavesNothing(t *testing.T) {
	net, origin, node := newOriginAndNode(t)
	e := addBytes(t, origin, randomBytes(90, 1<<20), "layer")
	r := rootnode.Root{Version: rootnode.Version, Name: "bad", Base: smallBase(t, origin), Layers: []rootnode.Entry{e}}
	lie := sha256.Sum256([]byte("another file"))
	r.Layers[0].SHA256 = lie[:]
	r.Author, _ = publicKey(testKey("owner"))
	data, c, err := r.Encode()
	check(t, err)
	seal, sig, err := signRoot(c, testKey("owner"))
	check(t, err)
	check(t, origin.putDescription(&description{roots: []signedNode{{c, kindPack, data, sig, seal}}}, true))
	if err := node.Fetch(t.Context(), c, FetchOptions{From: []peer.ID{"origin"}}); !errors.Is(err, ErrCorrupt) {
		t.Fatalf("fetch: %v", err)
	}
	if len(net.broke) != 0 {
		t.Errorf("peers were blamed for a pack that its author signed with a wrong hash: %v", net.broke)
	}
	if _, err := os.Stat(node.partPath(e.Root)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the partial download was not removed: %v", err)
	}
	if _, err := node.Path(e); !errors.Is(err, ErrNotFound) {
		t.Errorf("path: %v", err)
	}
}

// Once the nodes are local, peers without the bulk protocol serve leaves over bitswap.
func TestBitswapIsTheFallback(t *testing.T) {
	net, origin, node := newOriginAndNode(t)
	layer := randomBytes(95, 6<<20)
	c := packOf(t, origin, "hello", layer)
	ctx, cancel := context.WithCancel(t.Context())
	net.get("origin").tamper = func(cid.Cid, int, []byte) ([]byte, error) {
		cancel()
		return nil, errors.New("no bulk any more")
	}
	if err := node.Fetch(ctx, c, FetchOptions{From: []peer.ID{"origin"}}); err == nil {
		t.Fatal("the fetch succeeded although the peer sent no leaves")
	}
	net.get("origin").noBulk = true
	mustFetch(t, node, c, "origin")
	checkPack(t, node, c, layer)
	if n := net.leavesSent("origin"); n != 0 {
		t.Errorf("%d leaves came over bulk streams, want 0", n)
	}
}

func TestFiveFetchersShare(t *testing.T) {
	testtier.NeedSlow(t)
	net := newFakeNet()
	origin := openStore(t, t.TempDir())
	net.join("origin", origin)
	net.get("origin").tamper = func(_ cid.Cid, _ int, d []byte) ([]byte, error) {
		time.Sleep(time.Millisecond) // simulates a slow link, which makes the origin the bottleneck
		return d, nil
	}
	layer := randomBytes(99, 32<<20)
	c := packOf(t, origin, "popular", layer)
	var wg sync.WaitGroup
	for i := range 5 {
		s := openStore(t, t.TempDir())
		net.join(peer.ID(fmt.Sprint("node", i)), s)
		wg.Go(func() {
			mustFetch(t, s, c, "origin")
			checkPack(t, s, c, layer)
		})
	}
	wg.Wait()
	whole := countLeaves(t, origin, c)
	copies := float64(net.leavesSent("origin")) / float64(whole)
	t.Logf("the origin sent %.2f copies", copies)
	if copies > 2.5 {
		t.Errorf("the origin sent %.2f copies, want at most 2.5", copies)
	}
}

// countLeaves returns the number of leaves in all images of a pack.
func countLeaves(t *testing.T, s *Store, c cid.Cid) (n int) {
	t.Helper()
	entries, err := s.allEntries(mustLoadRoot(t, s, c))
	check(t, err)
	for _, e := range entries {
		tr, err := readTree(e, s.readNode)
		check(t, err)
		n += tr.NumLeaves()
	}
	return n
}
