package store

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/ipfs/go-cid"
	bolt "go.etcd.io/bbolt"

	"github.com/formthefog/formation/store/internal/chunks"
	"github.com/formthefog/formation/store/rootnode"
)

func imageFiles(t testing.TB, s *Store) int {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(s.cfg.Dir, "images", "*.img"))
	check(t, err)
	return len(files)
}

func collect(t testing.TB, s *Store, keep ...cid.Cid) int64 {
	t.Helper()
	freed, err := s.GC(t.Context(), func() []cid.Cid { return keep })
	check(t, err)
	return freed
}

func TestGCKeepsWhatIsReferredTo(t *testing.T) {
	s := openStore(t, t.TempDir())
	s.cfg.Grace = -time.Hour // nothing is young
	a, b := packOf(t, s, "a", randomBytes(110, 100<<10)), packOf(t, s, "b", randomBytes(111, 200<<10))
	if freed := collect(t, s); freed != 0 {
		t.Errorf("GC freed %d bytes of pinned packs", freed)
	}
	check(t, s.Unpin(t.Context(), b))
	if freed := collect(t, s, b); freed != 0 {
		t.Errorf("GC freed %d bytes of a pack that is in use", freed)
	}
	if freed := collect(t, s); freed != 200<<10 {
		t.Errorf("freed %d bytes", freed)
	}
	if _, err := s.Pack(t.Context(), b); !errors.Is(err, ErrNotFound) {
		t.Errorf("reading the pack after GC: got %v, want ErrNotFound", err)
	}
	checkPack(t, s, a, randomBytes(110, 100<<10))

	check(t, s.Remove(t.Context(), a))
	if err := s.Remove(t.Context(), a); !errors.Is(err, ErrNotFound) {
		t.Errorf("removed twice: %v", err)
	}
	if freed := collect(t, s); freed != 100<<10 {
		t.Errorf("GC freed %d bytes, want only the layer, because the base is still pinned", freed)
	}
	infos, err := s.List(t.Context())
	if err != nil || len(infos) != 1 || infos[0].Kind != "base" {
		t.Fatalf("%v, %v", infos, err)
	}
	check(t, s.SetName("debian:12", infos[0].CID, nil))
	check(t, s.Unpin(t.Context(), infos[0].CID))
	if freed := collect(t, s); freed != 0 {
		t.Errorf("GC freed %d bytes of a named base", freed)
	}
	check(t, s.Remove(t.Context(), infos[0].CID))
	if _, err := s.Resolve("debian:12"); !errors.Is(err, ErrNotFound) {
		t.Errorf("resolving the name of a removed base: got %v, want ErrNotFound", err)
	}
	collect(t, s)
	checkStoreEmpty(t, s)
}

// Unreferenced images stay for the grace period, because a build may be running.
func TestGCKeepsRecentImages(t *testing.T) {
	s := openStore(t, t.TempDir())
	e := addBytes(t, s, randomBytes(112, 50<<10), "layer")
	if freed := collect(t, s); freed != 0 {
		t.Errorf("GC freed %d bytes of an image within its grace period", freed)
	}
	s.cfg.Grace = -time.Hour
	check(t, s.Pin(t.Context(), e.Root))
	if freed := collect(t, s); freed != 0 {
		t.Errorf("GC freed %d bytes of a pinned image", freed)
	}
	check(t, s.Unpin(t.Context(), e.Root))
	if freed := collect(t, s); freed != 50<<10 {
		t.Errorf("freed %d bytes", freed)
	}
	if _, err := s.Path(e); !errors.Is(err, ErrNotFound) {
		t.Errorf("path: %v", err)
	}
}

// GC continues past an invalid CID in a spec or a damaged node, and keeps the unreadable data.
func TestGCContinuesPastUnreadableNodes(t *testing.T) {
	for name, spoil := range map[string]func(s *Store, pack signedNode) cid.Cid{
		"a signature block": func(_ *Store, pack signedNode) cid.Cid { return pack.sig },
		"an interior node's hash": func(s *Store, pack signedNode) cid.Cid {
			n := mustLoadRoot(t, s, pack.cid)
			return cidOfDigest(cid.DagCBOR, digestOf(n.entries()[0].Root))
		},
		"a damaged root": func(s *Store, pack signedNode) cid.Cid {
			putRaw(t, s, bNodes, pack.cid.Hash()[2:], pack.data[:len(pack.data)/2])
			return pack.cid
		},
		"a damaged record": func(s *Store, pack signedNode) cid.Cid {
			putRaw(t, s, bRoots, pack.cid.Bytes(), []byte("x"))
			return pack.cid
		},
		"a damaged signature CID": func(s *Store, pack signedNode) cid.Cid {
			raw := must(encoder.Marshal(rootRecord{Kind: kindPack, Sig: must(cid.Decode("bafyqaaa")).Bytes()}))
			putRaw(t, s, bRoots, pack.cid.Bytes(), raw)
			return pack.cid
		},
		"a damaged interior node": func(s *Store, pack signedNode) cid.Cid {
			n := mustLoadRoot(t, s, pack.cid)
			putRaw(t, s, bNodes, n.entries()[0].Root.Hash()[2:], []byte("x"))
			return pack.cid
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := openStore(t, t.TempDir())
			s.cfg.Grace = -time.Hour
			kept, old := packOf(t, s, "kept", randomBytes(114, 1<<20)), packOf(t, s, "old", randomBytes(115, 50<<10))
			pack, _, err := s.loadSignedRoot(kept)
			check(t, err)
			check(t, s.Unpin(t.Context(), old))
			c := spoil(s, pack)
			if freed := collect(t, s, c); freed < 50<<10 {
				t.Errorf("freed %d bytes", freed)
			}
			if size, err := s.Blocks().GetSize(t.Context(), c); err != nil {
				t.Errorf("GC did not keep the block that it was told to keep: %d bytes, %v", size, err)
			}
			if name != "a damaged root" && imageFiles(t, s) != 4 {
				t.Errorf("%d images", imageFiles(t, s))
			}
		})
	}
}

func putRaw(t testing.TB, s *Store, bucket, key, value []byte) {
	t.Helper()
	check(t, s.db.Update(func(tx *bolt.Tx) error { return tx.Bucket(bucket).Put(key, value) }))
}

func TestGCSparesFetchesInFlight(t *testing.T) {
	net, origin, node := newOriginAndNode(t)
	node.cfg.Grace = -time.Hour
	layer := randomBytes(113, 6<<20)
	c := packOf(t, origin, "hello", layer)
	net.get("origin").tamper = func(_ cid.Cid, leaf int, d []byte) ([]byte, error) {
		if leaf%8 == 3 {
			if _, err := node.GC(context.Background(), nil); err != nil {
				t.Error(err)
			}
		}
		return d, nil
	}
	mustFetch(t, node, c, "origin")
	checkPack(t, node, c, layer)
}

// GC keeps the same images as a simple model, however the packs share them.
func TestGCAgainstModel(t *testing.T) {
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	s := openStore(t, t.TempDir())
	s.cfg.Grace = -time.Hour
	base := smallBase(t, s)
	layers := make([][]byte, 5)
	for i := range layers {
		layers[i] = randomBytes(uint64(120+i), 1000*(i+1))
	}
	for round := range 12 {
		kept, want := map[cid.Cid]bool{}, map[int]bool{}
		for range 1 + r.IntN(4) {
			root := rootnode.Root{Name: "p", Base: base}
			use := r.Perm(len(layers))[:r.IntN(4)]
			for _, i := range use {
				root.Layers = append(root.Layers, addBytes(t, s, layers[i], "layer"))
			}
			c, err := s.PutPack(t.Context(), root, testKey("owner"))
			check(t, err)
			if kept[c] = kept[c] || r.IntN(2) == 0; !kept[c] {
				check(t, s.Unpin(t.Context(), c))
				continue
			}
			for _, i := range use {
				want[i] = true
			}
		}
		collect(t, s)
		if got := imageFiles(t, s); got != len(want)+3 { // and the base's
			t.Fatalf("round %d: %d images, want %d", round, got, len(want)+3)
		}
		for c := range kept {
			if whole, err := s.Complete(t.Context(), c); err != nil || whole != kept[c] {
				t.Fatalf("round %d: Complete returned %v, %v; want %v", round, whole, err, kept[c])
			}
			check(t, s.Unpin(t.Context(), c))
		}
	}
}

func TestBlocksAreVerifiedOnRead(t *testing.T) {
	s := openStore(t, t.TempDir())
	s.cfg.Recheck = 1
	data := randomBytes(130, 1<<20)
	e := addBytes(t, s, data, "layer")
	n := 0
	keys, err := s.Blocks().AllKeysChan(t.Context())
	check(t, err)
	for c := range keys {
		b, err := s.Blocks().Get(t.Context(), c)
		check(t, err)
		size, err := s.Blocks().GetSize(t.Context(), c)
		if err != nil || size != len(b.RawData()) {
			t.Errorf("GetSize returned %d for a block of %d bytes, %v", size, len(b.RawData()), err)
		}
		n++
	}
	tr, err := readTree(e, s.readNode)
	check(t, err)
	if n != tr.NumLeaves()+len(tr.Nodes) {
		t.Errorf("the store lists %d blocks for %d leaves and %d nodes", n, tr.NumLeaves(), len(tr.Nodes))
	}
	path, err := s.Path(e)
	check(t, err)
	rot := bytes.Clone(data)
	off, _ := tr.Span(1)
	rot[off] ^= 1
	check(t, os.Chmod(path, 0o600))
	check(t, os.WriteFile(path, rot, 0o600))
	if _, err := s.Blocks().Get(t.Context(), cidOfDigest(cid.Raw, tr.Digest(1))); err == nil {
		t.Error("a corrupted chunk was served")
	}
	if _, err := s.Blocks().Get(t.Context(), cidOfDigest(cid.Raw, tr.Digest(0))); err != nil {
		t.Errorf("a good chunk: %v", err)
	}
	if err := s.Verify(t.Context(), e.Root); !errors.Is(err, ErrCorrupt) {
		t.Errorf("verify: %v", err)
	}
}

func TestOpenRecoversFromCrash(t *testing.T) {
	dir := t.TempDir()
	s, err := Open(Config{Dir: dir})
	check(t, err)
	layer := randomBytes(140, 300<<10)
	c := packOf(t, s, "hello", layer)
	lost := addBytes(t, s, randomBytes(141, 10<<10), "layer")
	half := addBytes(t, s, randomBytes(142, 10<<10), "layer")
	path, err := s.Path(lost)
	check(t, err)
	if _, err := Open(Config{Dir: dir, LockWait: 10 * time.Millisecond}); !errors.Is(err, ErrLocked) {
		t.Errorf("opened twice: %v", err)
	}
	// Simulate a kill between the rename and the update of the record.
	r, err := s.loadImageRecord(half.Root)
	check(t, err)
	r.Whole = false
	check(t, s.indexImage(&r, &chunks.Tree{}, nil))
	check(t, s.Close())
	check(t, os.Remove(path))
	stray := filepath.Join(dir, "images", "stray.img")
	check(t, os.WriteFile(stray, []byte("x"), 0o600))
	s = openStore(t, dir)
	checkPack(t, s, c, layer)
	if _, err := s.Path(lost); !errors.Is(err, ErrNotFound) {
		t.Errorf("lost image: %v", err)
	}
	if _, err := s.Path(half); !errors.Is(err, ErrIncomplete) {
		t.Errorf("unrecorded image: %v", err)
	}
	if _, err := os.Stat(stray); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("stray file: %v", err)
	}
}
