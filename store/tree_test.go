package store

import (
	"context"
	"crypto/ed25519"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/ipfs/boxo/ipld/merkledag"
	"github.com/ipfs/boxo/ipld/unixfs"
	"github.com/ipfs/go-cid"
	ipld "github.com/ipfs/go-ipld-format"

	"github.com/formthefog/formation/store/rootnode"
)

// interiorNode makes a UnixFS file node over children with declared sizes.
func interiorNode(t testing.TB, nodes interiorNodes, children ...sizedLink) cid.Cid {
	t.Helper()
	fs := unixfs.NewFSNode(unixfs.TFile)
	nd := &merkledag.ProtoNode{}
	nd.SetCidBuilder(cid.V1Builder{Codec: cid.DagProtobuf, MhType: 0x12})
	for _, c := range children {
		fs.AddBlockSize(uint64(c.size))
		check(t, nd.AddRawLink("", &ipld.Link{Cid: c.cid, Size: uint64(c.size)}))
	}
	data, err := fs.GetBytes()
	check(t, err)
	nd.SetData(data)
	check(t, nodes.Add(context.Background(), nd))
	return nd.Cid()
}

func TestHostileTreesAreRefused(t *testing.T) {
	const k = 128 << 10
	leaf := cidOf(cid.Raw, []byte("leaf"))
	other := cidOf(cid.Raw, []byte("other"))
	for name, tt := range map[string]struct {
		size  int64
		build func(n interiorNodes) cid.Cid
		good  bool
	}{
		"two chunks":           {2 * k, func(n interiorNodes) cid.Cid { return interiorNode(t, n, sizedLink{leaf, k}, sizedLink{other, k}) }, true},
		"the same chunk twice": {2 * k, func(n interiorNodes) cid.Cid { return interiorNode(t, n, sizedLink{leaf, k}, sizedLink{leaf, k}) }, true},
		"one leaf":             {k, func(interiorNodes) cid.Cid { return leaf }, true},
		"declared longer":      {3 * k, func(n interiorNodes) cid.Cid { return interiorNode(t, n, sizedLink{leaf, k}, sizedLink{other, k}) }, false},
		"declared shorter":     {k, func(n interiorNodes) cid.Cid { return interiorNode(t, n, sizedLink{leaf, k}, sizedLink{other, k}) }, false},
		"empty chunk":          {k, func(n interiorNodes) cid.Cid { return interiorNode(t, n, sizedLink{leaf, k}, sizedLink{other, 0}) }, false},
		"tiny chunk":           {k + 2, func(n interiorNodes) cid.Cid { return interiorNode(t, n, sizedLink{leaf, 1}, sizedLink{other, k + 1}) }, false},
		"huge chunk":           {2 * MaxChunk, func(n interiorNodes) cid.Cid { return interiorNode(t, n, sizedLink{leaf, 2 * MaxChunk}) }, false},
		"huge sizes": {k, func(n interiorNodes) cid.Cid {
			return interiorNode(t, n, sizedLink{leaf, 1 << 62}, sizedLink{other, 1 << 62})
		}, false},
		"no links": {k, func(n interiorNodes) cid.Cid { return interiorNode(t, n) }, false},
		"too many links": {(MaxLinks + 1) * k, func(n interiorNodes) cid.Cid {
			var c []sizedLink
			for range MaxLinks + 1 {
				c = append(c, sizedLink{leaf, k})
			}
			return interiorNode(t, n, c...)
		}, false},
		"too deep": {k, func(n interiorNodes) cid.Cid {
			c := interiorNode(t, n, sizedLink{leaf, k})
			for range MaxDepth {
				c = interiorNode(t, n, sizedLink{c, k})
			}
			return c
		}, false},
		"mixed depths": {3 * k, func(n interiorNodes) cid.Cid {
			return interiorNode(t, n, sizedLink{interiorNode(t, n, sizedLink{leaf, k}, sizedLink{other, k}), 2 * k}, sizedLink{leaf, k})
		}, false},
		"one node, two sizes": {5 * k, func(n interiorNodes) cid.Cid {
			c := interiorNode(t, n, sizedLink{leaf, k}, sizedLink{other, k})
			return interiorNode(t, n, sizedLink{c, 2 * k}, sizedLink{c, 3 * k})
		}, false},
		"a link to a pack": {k, func(n interiorNodes) cid.Cid { return interiorNode(t, n, sizedLink{cidOf(cid.DagCBOR, nil), k}) }, false},
		"sha2-512": {k, func(n interiorNodes) cid.Cid {
			return interiorNode(t, n, sizedLink{cid.NewCidV1(cid.Raw, append([]byte{0x13, 64}, make([]byte, 64)...)), k})
		}, false},
		"not protobuf": {k, func(n interiorNodes) cid.Cid {
			c := cidOf(cid.DagProtobuf, []byte("junk"))
			n[c] = []byte("junk")
			return c
		}, false},
		"a directory": {k, func(n interiorNodes) cid.Cid {
			nd := unixfs.EmptyDirNode()
			nd.SetCidBuilder(cid.V1Builder{Codec: cid.DagProtobuf, MhType: 0x12})
			n[nd.Cid()] = nd.RawData()
			return nd.Cid()
		}, false},
	} {
		nodes := interiorNodes{}
		e := rootnode.Entry{Kind: "layer", Root: tt.build(nodes), Size: tt.size, SHA256: make([]byte, 32), Format: "raw", Chunker: DefaultChunker}
		got, err := readTree(e, nodes.get)
		if tt.good && err != nil || !tt.good && !errors.Is(err, ErrCorrupt) {
			t.Errorf("%s: %v", name, err)
		}
		if tt.good {
			if off, length := got.Span(got.NumLeaves() - 1); off+length != tt.size {
				t.Errorf("%s: ends at %d", name, off+length)
			}
		}
	}
}

// Repeated nodes make a small DAG large: the declared size bounds the work.
func TestRepeatedNodesAreBounded(t *testing.T) {
	const k = 128 << 10
	nodes := interiorNodes{}
	size := int64(k)
	c := cidOf(cid.Raw, []byte("leaf"))
	for range 2 {
		var links []sizedLink
		for range MaxLinks {
			links = append(links, sizedLink{c, size})
		}
		c = interiorNode(t, nodes, links...)
		size *= MaxLinks
	}
	e := rootnode.Entry{Kind: "layer", Root: c, Size: size, SHA256: make([]byte, 32), Format: "raw", Chunker: "size-1048576"}
	if _, err := readTree(e, nodes.get); !errors.Is(err, ErrCorrupt) {
		t.Errorf("a million leaves of 128 KiB with a chunk size of 1 MiB: got %v, want ErrCorrupt", err)
	}
	if _, err := totalSize([]rootnode.Entry{e}, 64<<30); !errors.Is(err, ErrTooLarge) {
		t.Errorf("128 GiB: %v", err)
	}
}

func TestAddImage(t *testing.T) {
	s := openStore(t, t.TempDir())
	data := randomBytes(150, 3<<20)
	a, b := addBytes(t, s, data, "layer"), addBytes(t, s, data, "layer")
	if a.Root != b.Root || string(a.SHA256) != string(b.SHA256) {
		t.Errorf("adding the same file twice gave different entries: %v and %v", a, b)
	}
	if n := imageFiles(t, s); n != 1 {
		t.Errorf("%d image files", n)
	}
	small := addBytes(t, s, []byte("x"), "kernel")
	if small.Root.Type() != cid.Raw || small.Size != 1 {
		t.Errorf("a one-byte image is %+v, want one raw block", small)
	}
	dir := t.TempDir()
	empty := filepath.Join(dir, "empty")
	check(t, os.WriteFile(empty, nil, 0o600))
	for name, path := range map[string]string{"empty": empty, "folder": dir, "absent": filepath.Join(dir, "absent")} {
		if _, err := s.AddImage(t.Context(), path, "layer", "raw"); err == nil {
			t.Errorf("AddImage accepted an invalid path: %s", name)
		}
	}
	if _, err := s.AddImage(t.Context(), empty, "No Word", "raw"); err == nil {
		t.Error("AddImage accepted an invalid kind")
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	path := filepath.Join(dir, "f")
	check(t, os.WriteFile(path, data, 0o600))
	if _, err := s.AddImage(ctx, path, "layer", "raw"); !errors.Is(err, context.Canceled) {
		t.Errorf("ended context: %v", err)
	}
}

func TestPutRejectsIncompletePacks(t *testing.T) {
	s := openStore(t, t.TempDir())
	base := smallBase(t, s)
	e := addBytes(t, s, randomBytes(151, 1000), "layer")
	missing := e
	missing.Root = cidOf(cid.Raw, []byte("missing"))
	if _, err := s.PutPack(t.Context(), rootnode.Root{Name: "x", Base: base, Layers: []rootnode.Entry{missing}}, testKey("o")); !errors.Is(err, ErrIncomplete) {
		t.Errorf("missing layer: %v", err)
	}
	lying := e
	lying.Size++
	if _, err := s.PutPack(t.Context(), rootnode.Root{Name: "x", Base: base, Layers: []rootnode.Entry{lying}}, testKey("o")); !errors.Is(err, ErrCorrupt) {
		t.Errorf("another size: %v", err)
	}
	if _, err := s.PutPack(t.Context(), rootnode.Root{Name: "x", Base: e.Root}, testKey("o")); err == nil {
		t.Error("PutPack accepted an image as the base")
	}
	if _, err := s.PutPack(t.Context(), rootnode.Root{Name: "Bad Name", Base: base}, testKey("o")); !errors.Is(err, ErrCorrupt) {
		t.Errorf("bad name: %v", err)
	}
	a, err := s.PutPack(t.Context(), rootnode.Root{Name: "x", Base: base, Layers: []rootnode.Entry{e}}, testKey("o"))
	check(t, err)
	b, err := s.PutPack(t.Context(), rootnode.Root{Name: "x", Base: base, Layers: []rootnode.Entry{e}}, testKey("o"))
	if err != nil || a != b {
		t.Errorf("storing the same pack twice gave %v and %v, %v", a, b, err)
	}
	if _, err := s.Base(t.Context(), a); !errors.Is(err, ErrNotFound) {
		t.Errorf("reading a pack as a base: got %v, want ErrNotFound", err)
	}
}

func TestNames(t *testing.T) {
	s := openStore(t, t.TempDir())
	c := smallBase(t, s)
	if _, err := s.Resolve("debian:12"); !errors.Is(err, ErrNotFound) {
		t.Errorf("unknown name: %v", err)
	}
	check(t, s.SetName("debian:12", c, testKey("p").Public().(ed25519.PublicKey)))
	if got, err := s.Resolve("debian:12"); err != nil || got != c {
		t.Errorf("%v, %v", got, err)
	}
	for _, bad := range []string{"", "Debian", "a/b", "../x", "a:b:c"} {
		if err := s.SetName(bad, c, nil); err == nil {
			t.Errorf("the invalid name %q was accepted", bad)
		}
	}
	names, err := s.Names()
	if err != nil || len(names) != 1 || names[0].Name != "debian:12" || names[0].CID != c {
		t.Errorf("%v, %v", names, err)
	}
}
