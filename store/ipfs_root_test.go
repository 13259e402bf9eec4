package store

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/ipfs/boxo/ipld/merkledag"
	"github.com/ipfs/go-cid"
	carv2 "github.com/ipld/go-car/v2"
	"github.com/ipld/go-ipld-prime"
	"github.com/ipld/go-ipld-prime/codec/dagcbor"
	cidlink "github.com/ipld/go-ipld-prime/linking/cid"
	"github.com/ipld/go-ipld-prime/traversal"

	"github.com/formthefog/formation/store/rootnode"
)

// dag is the content of a CAR file.
type dag struct {
	root   cid.Cid
	blocks map[cid.Cid][]byte
}

func readDAG(t testing.TB, car []byte) dag {
	t.Helper()
	r, err := carv2.NewBlockReader(bytes.NewReader(car))
	check(t, err)
	d := dag{r.Roots[0], map[cid.Cid][]byte{}}
	for {
		b, err := r.Next()
		if errors.Is(err, io.EOF) {
			return d
		}
		check(t, err)
		d.blocks[b.Cid()] = b.RawData()
	}
}

func (d dag) get(_ context.Context, c cid.Cid) ([]byte, error) {
	if data, ok := d.blocks[c]; ok {
		return data, nil
	}
	return nil, ErrNotFound
}

// walk visits what IPFS would pin for c.
func (d dag) walk(t *testing.T, c cid.Cid, seen map[cid.Cid]bool) {
	t.Helper()
	data, ok := d.blocks[c]
	seen[c] = true
	if !ok {
		t.Fatalf("a link leads to %s, which is not in the file", c)
	}
	switch c.Type() {
	case cid.DagCBOR:
		n, err := ipld.Decode(data, dagcbor.Decode)
		check(t, err)
		links, err := traversal.SelectLinks(n)
		check(t, err)
		for _, l := range links {
			d.walk(t, l.(cidlink.Link).Cid, seen)
		}
	case cid.DagProtobuf:
		n, err := merkledag.DecodeProtobuf(data)
		check(t, err)
		for _, l := range n.Links() {
			d.walk(t, l.Cid, seen)
		}
	}
}

// commitOf returns a pack whose parent is another pack of the store.
func commitOf(t testing.TB, s *Store, parent cid.Cid, layer []byte) cid.Cid {
	t.Helper()
	r, err := s.Pack(t.Context(), parent)
	check(t, err)
	r.Parent, r.Layers = &parent, []rootnode.Entry{addBytes(t, s, layer, "layer")}
	c, err := s.PutPack(t.Context(), *r, testKey("owner"))
	check(t, err)
	return c
}

func TestIPFSRootLinksToExactlyTheExportedBlocks(t *testing.T) {
	origin, layer := openStore(t, t.TempDir()), randomBytes(110, 1<<20)
	pack := packOf(t, origin, "hello", layer)
	for name, tc := range map[string]struct {
		c    cid.Cid
		opts []ExportOption
	}{
		"a pack": {c: pack}, "a base": {c: smallBase(t, origin)}, "a commit": {c: commitOf(t, origin, pack, randomBytes(111, 1<<10))},
		"without the base": {pack, []ExportOption{WithoutBase()}},
	} {
		t.Run(name, func(t *testing.T) {
			car := exportBytes(t, origin, tc.c, append(tc.opts, ForIPFS())...)
			d, seen := readDAG(t, car), map[cid.Cid]bool{}
			d.walk(t, d.root, seen)
			if len(seen) != len(d.blocks) {
				t.Errorf("the root links to %d of %d blocks", len(seen), len(d.blocks))
			}
			if root, err := origin.IPFSRoot(tc.c, tc.opts...); err != nil || root != d.root {
				t.Errorf("IPFSRoot = %s, %v; the file has %s", root, err, d.root)
			}
			s := openStore(t, t.TempDir())
			if len(tc.opts) > 0 {
				smallBase(t, s)
			}
			if got, err := s.Import(t.Context(), bytes.NewReader(car)); err != nil || got != tc.c {
				t.Fatalf("import: %s, %v; want %s", got, err, tc.c)
			}
			check(t, s.Verify(t.Context(), tc.c))
		})
	}
}

// Pins in IPFS name this CID, so it must not change.
func TestIPFSRootIsStable(t *testing.T) {
	s := openStore(t, t.TempDir())
	root, err := s.IPFSRoot(packOf(t, s, "hello", randomBytes(110, 1<<10)))
	if want := "bafyreib7aedmn7itmd3lqhf5ppf34zat37iiw7yk5yxkje3td6w73aztrq"; err != nil || root.String() != want {
		t.Errorf("got %s, %v; want %s", root, err, want)
	}
}

func TestPullContinuesAndReusesChunks(t *testing.T) {
	origin, half := openStore(t, t.TempDir()), randomBytes(112, 2<<20)
	layer := slices.Concat(half, half)
	pack := packOf(t, origin, "hello", layer)
	d := readDAG(t, exportBytes(t, origin, pack, ForIPFS()))
	s, errCut := openStore(t, t.TempDir()), errors.New("cut")
	var sent, limit atomic.Int64
	get := func(ctx context.Context, c cid.Cid) ([]byte, error) {
		if sent.Load() > limit.Load() {
			return nil, errCut
		}
		sent.Add(int64(len(d.blocks[c])))
		return d.get(ctx, c)
	}
	smallBase(t, s)
	limit.Store(256 << 10)
	if _, err := s.Pull(t.Context(), d.root, get, nil); !errors.Is(err, errCut) {
		t.Fatalf("got %v, want the getter's error", err)
	}
	limit.Store(1 << 30)
	var last Progress
	if got, err := s.Pull(t.Context(), d.root, get, func(p Progress) { last = p }); err != nil || got != pack {
		t.Fatalf("got %s, %v", got, err)
	}
	checkPack(t, s, pack, layer)
	distinct := int64(0)
	for _, data := range readDAG(t, exportBytes(t, origin, pack, WithoutBase())).blocks {
		distinct += int64(len(data))
	}
	if sent.Load() > distinct+4<<10 || last.Done != last.Total {
		t.Errorf("%d bytes were sent for %d new ones; progress %+v", sent.Load(), distinct, last)
	}
}

func TestPullRefusesEveryChangedBlock(t *testing.T) {
	origin := openStore(t, t.TempDir())
	pack := packOf(t, origin, "hello", randomBytes(113, 1<<10))
	d := readDAG(t, exportBytes(t, origin, pack, ForIPFS()))
	for changed := range d.blocks {
		s := openStore(t, t.TempDir())
		_, err := s.Pull(t.Context(), d.root, func(_ context.Context, c cid.Cid) ([]byte, error) {
			data := bytes.Clone(d.blocks[c])
			if c == changed {
				data[len(data)/2] ^= 1
			}
			return data, nil
		}, nil)
		if whole, _ := s.Complete(t.Context(), pack); whole || !errors.Is(err, ErrCorrupt) {
			t.Errorf("with block %s changed: complete %t, %v", changed, whole, err)
		}
	}
	plain := readDAG(t, exportBytes(t, origin, pack))
	if _, err := openStore(t, t.TempDir()).Pull(t.Context(), pack, plain.get, nil); !errors.Is(err, ErrUnsigned) {
		t.Errorf("pull by the pack's own CID: got %v, want ErrUnsigned", err)
	}
}

func TestIPFSRootCannotSwapTheSignature(t *testing.T) {
	origin := openStore(t, t.TempDir())
	pack := packOf(t, origin, "hello", randomBytes(114, 1<<10))
	d := readDAG(t, exportBytes(t, origin, pack, ForIPFS()))
	roots, images, err := origin.exportedParts(pack, exportOptions{})
	check(t, err)
	forged, sig, err := signRoot(pack, testKey("somebody else"))
	check(t, err)
	roots[0].sig = sig
	data, root, err := encodeIPFSRoot(roots, images, nil)
	check(t, err)
	d.blocks[root], d.blocks[withCodec(cid.Raw, sig)] = data, forged
	s := openStore(t, t.TempDir())
	if _, err := s.Pull(t.Context(), root, d.get, nil); !errors.Is(err, ErrCorrupt) {
		t.Errorf("got %v, want ErrCorrupt", err)
	}
	checkStoreEmpty(t, s)
}

func TestShareRefusesAPackThatContainsAnothersRootNode(t *testing.T) {
	s := openStore(t, t.TempDir())
	block, err := s.readNode(packOf(t, s, "private", randomBytes(115, 1<<10)))
	check(t, err)
	if _, err := s.Share(packOf(t, s, "wrapper", block)); !errors.Is(err, ErrCorrupt) {
		t.Errorf("got %v, want ErrCorrupt", err)
	}
}

func FuzzReadIPFSRoot(f *testing.F) {
	s := openStore(f, f.TempDir())
	d := readDAG(f, exportBytes(f, s, packOf(f, s, "hello", randomBytes(116, 1<<10)), ForIPFS()))
	f.Add(d.blocks[d.root])
	f.Fuzz(func(t *testing.T, data []byte) {
		w, err := verifyIPFSRoot(cidOf(cid.DagCBOR, data), data)
		if err != nil {
			return
		}
		check(t, CheckCID(w.pack()))
		for _, c := range []cid.Cid{w.pack(), d.root} {
			if sig, err := w.locate(wantedBlock{cid: c, seal: true}); err == nil {
				check(t, CheckCID(sig))
			}
		}
	})
}
