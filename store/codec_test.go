package store

import (
	"bytes"
	"crypto/ed25519"
	"encoding/hex"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/fxamacker/cbor/v2"
	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/internal/testing/golden"
	"github.com/formthefog/formation/store/rootnode"
)

// sampleRoot sets every field, so that the golden file covers them all. Settings stays empty,
// because a pack without settings must keep the CID under which it is stored.
func sampleRoot(t testing.TB) rootnode.Root {
	t.Helper()
	parent := cidOf(cid.DagCBOR, []byte("parent"))
	pub, err := publicKey(testKey("owner"))
	check(t, err)
	return rootnode.Root{
		Version: rootnode.Version, Name: "hello-server", Description: "says hello", Base: cidOf(cid.DagCBOR, []byte("base")),
		Layers: []rootnode.Entry{{
			Kind: "layer", Root: cidOf(cid.DagProtobuf, []byte("layer")), Size: 4096, SHA256: bytes.Repeat([]byte{7}, 32),
			Format: "squashfs", Chunker: DefaultChunker,
		}},
		Run: rootnode.RunConfig{
			VCPU: 2, MemoryBytes: 512 << 20, DiskBytes: 5 << 30,
			Users:   []rootnode.User{{Name: "bigdog", PasswordHash: "$6$x$y", SSHAuthorizedKeys: []string{"ssh-ed25519 A"}, Groups: []string{"adm"}, Shell: "/bin/bash", Sudo: true}},
			Env:     []rootnode.EnvVar{{Scope: "system", Key: "A", Value: "b"}},
			Workdir: "/srv", Entrypoint: []string{"python3", "hello.py"}, Expose: []rootnode.Port{{Port: 8080, Proto: "tcp", Public: true}},
			Health: &rootnode.Health{Kind: "tcp", Port: 8080, Interval: 1000, Timeout: 500, Retries: 3}, Restart: "always", Init: "agent",
			Partition: "keep", Replicas: 2, GPU: []rootnode.GPU{{Model: "H100", Count: 1}}, Labels: []rootnode.EnvVar{{Key: "k", Value: "v"}},
		},
		Parent: &parent, Message: "first", Salt: []byte("salt"), Author: pub,
	}
}

// The encoding of a root node determines the pack's CID, so it must never change.
func TestRootNodeGolden(t *testing.T) {
	r := sampleRoot(t)
	data, c, err := r.Encode()
	check(t, err)
	golden.Check(t, filepath.Join("testdata", "root.golden"), c.String()+"\n"+hex.EncodeToString(data)+"\n")
	n, err := decodeRoot(data)
	check(t, err)
	again, _, err := n.pack.Encode()
	if err != nil || !bytes.Equal(again, data) {
		t.Errorf("re-encoding the decoded root gave different bytes, %v", err)
	}
}

// editRoot decodes a root to a map, edits it, and encodes it canonically.
func editRoot(t testing.TB, edit func(m map[string]any)) []byte {
	t.Helper()
	r := sampleRoot(t)
	data, _, err := r.Encode()
	check(t, err)
	var m map[string]any
	check(t, cbor.Unmarshal(data, &m))
	edit(m)
	if data, err = encoder.Marshal(m); err != nil {
		t.Fatal(err)
	}
	return data
}

func TestUnknownKeysAreTolerated(t *testing.T) {
	data := editRoot(t, func(m map[string]any) { m["later"] = map[string]any{"x": []any{1, "y"}} })
	n, err := decodeRoot(data)
	if err != nil || n.pack.Name != "hello-server" {
		t.Errorf("%v", err)
	}
}

// The digest of the files is an optional key. A root without it keeps its encoding.
func TestDigestOfFiles(t *testing.T) {
	plain := sampleRoot(t)
	r := plain
	r.Layers = slices.Clone(plain.Layers)
	r.Layers[0].Files = rootnode.Digest(bytes.Repeat([]byte{7}, 32))
	data, c, err := r.Encode()
	check(t, err)
	got, base, err := ReadRoot(c, data)
	if err != nil || base != nil || !bytes.Equal(got.Layers[0].Files, r.Layers[0].Files) {
		t.Fatalf("read %+v, %v", got, err)
	}
	if _, _, err := ReadRoot(plain.Base, data); !errors.Is(err, ErrCorrupt) {
		t.Errorf("root data that does not match its CID: got %v, want ErrCorrupt", err)
	}
	again := r.Layers[0]
	again.Root, again.SHA256 = cidOf(cid.Raw, []byte("compressed otherwise")), bytes.Repeat([]byte{8}, 32)
	other, older := again, plain.Layers[0]
	other.Files = bytes.Repeat([]byte{9}, 32)
	older.Root = again.Root
	for name, c := range map[string]struct {
		with rootnode.Entry
		same bool
	}{
		"itself":                            {r.Layers[0], true},
		"compressed otherwise":              {again, true},
		"other files":                       {other, false},
		"no digest, same image":             {plain.Layers[0], true},
		"no digest, compressed differently": {older, false},
	} {
		if got := SameFiles(r.Layers[:1], []rootnode.Entry{c.with}); got != c.same {
			t.Errorf("%s: %v", name, got)
		}
	}
	if SameFiles(r.Layers, append(slices.Clone(r.Layers), again)) {
		t.Error("SameFiles is true although one list has an extra layer")
	}
}

func TestBadRootsAreRefused(t *testing.T) {
	v0 := must(cid.Decode("QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnoVfa"))
	sha512 := cid.NewCidV1(cid.DagCBOR, append([]byte{0x13, 64}, make([]byte, 64)...))
	identity := cid.NewCidV1(cid.Raw, []byte{0, 1, 'x'})
	tag := func(c cid.Cid) any { return cbor.Tag{Number: 42, Content: append([]byte{0}, c.Bytes()...)} }
	layer := func(m map[string]any) map[any]any { return m["layers"].([]any)[0].(map[any]any) }
	deep := any("end")
	for range 40 {
		deep = []any{deep}
	}
	for name, edit := range map[string]func(m map[string]any){
		"version":          func(m map[string]any) { m["v"] = 2 },
		"kind":             func(m map[string]any) { m["kind"] = "other" },
		"name":             func(m map[string]any) { m["name"] = "Not A Label" },
		"no base":          func(m map[string]any) { delete(m, "base") },
		"base CIDv0":       func(m map[string]any) { m["base"] = tag(v0) },
		"base sha2-512":    func(m map[string]any) { m["base"] = tag(sha512) },
		"base is raw":      func(m map[string]any) { m["base"] = tag(cidOf(cid.Raw, []byte("x"))) },
		"base untagged":    func(m map[string]any) { m["base"] = cidOf(cid.DagCBOR, []byte("x")).Bytes() },
		"inline layer":     func(m map[string]any) { layer(m)["root"] = tag(identity) },
		"layer size 0":     func(m map[string]any) { layer(m)["size"] = 0 },
		"layer size -1":    func(m map[string]any) { layer(m)["size"] = -1 },
		"layer hash short": func(m map[string]any) { layer(m)["sha256"] = []byte{1} },
		"layer files":      func(m map[string]any) { layer(m)["files"] = []byte{1} },
		"layer chunker":    func(m map[string]any) { layer(m)["chunker"] = "size-1" },
		"layer format":     func(m map[string]any) { layer(m)["format"] = "../../etc" },
		"too many layers": func(m map[string]any) {
			for range rootnode.MaxLayers {
				m["layers"] = append(m["layers"].([]any), m["layers"].([]any)[0])
			}
		},
		"short author": func(m map[string]any) { m["author"] = []byte{1} },
		"vcpu":         func(m map[string]any) { m["run"].(map[any]any)["vcpu"] = 129 },
		"user name":    func(m map[string]any) { m["run"].(map[any]any)["users"].([]any)[0].(map[any]any)["name"] = "root:x" },
		"port":         func(m map[string]any) { m["run"].(map[any]any)["expose"].([]any)[0].(map[any]any)["port"] = 0 },
		"NUL in argv":  func(m map[string]any) { m["run"].(map[any]any)["entrypoint"] = []string{"a\x00b"} },
		"deep":         func(m map[string]any) { m["later"] = deep },
		"too long":     func(m map[string]any) { m["about"] = strings.Repeat("x", rootnode.MaxRoot) },
		"float32":      func(m map[string]any) { m["later"] = float32(1) },
	} {
		if _, err := decodeRoot(editRoot(t, edit)); !errors.Is(err, ErrCorrupt) {
			t.Errorf("%s: %v", name, err)
		}
	}
	good := editRoot(t, func(map[string]any) {})
	for name, data := range map[string][]byte{
		"empty":         {},
		"trailing byte": append(bytes.Clone(good), 0),
		"cut":           good[:len(good)-1],
		"indefinite":    append(append([]byte{0xbf}, good[1:]...), 0xff),
		"long length":   append([]byte{0xb8, good[0] & 0x1f}, good[1:]...),
		"a list":        {0x80},
	} {
		if _, err := decodeRoot(data); !errors.Is(err, ErrCorrupt) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestSignatures(t *testing.T) {
	root, other := cidOf(cid.DagCBOR, []byte("root")), cidOf(cid.DagCBOR, []byte("other"))
	key := testKey("owner")
	pub := key.Public().(ed25519.PublicKey)
	block, _, err := signRoot(root, key)
	check(t, err)
	if err := checkSignature(block, root, pub); err != nil {
		t.Errorf("good signature: %v", err)
	}
	resign := func(edit func(w *wireSig)) []byte {
		var w wireSig
		check(t, decoder.Unmarshal(block, &w))
		edit(&w)
		data, _, err := encodeNode(w, MaxSignature)
		check(t, err)
		return data
	}
	for name, b := range map[string][]byte{
		"for another root": must2(signRoot(other, key)),
		"by another key":   must2(signRoot(root, testKey("thief"))),
		"author swapped":   resign(func(w *wireSig) { w.Author = testKey("thief").Public().(ed25519.PublicKey) }),
		"without domain":   resign(func(w *wireSig) { w.Sig = ed25519.Sign(key, root.Bytes()) }),
		"root swapped":     resign(func(w *wireSig) { w.Pack = link{Cid: other} }),
		"another kind":     resign(func(w *wireSig) { w.Kind = kindPack }),
		"cut":              resign(func(w *wireSig) { w.Sig = w.Sig[:63] }),
		"too long":         append(bytes.Clone(block), make([]byte, MaxSignature)...),
		"empty":            {},
	} {
		if err := checkSignature(b, root, pub); !errors.Is(err, ErrCorrupt) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func must2(b []byte, _ cid.Cid, err error) []byte { return must(b, err) }

func FuzzDecodeRoot(f *testing.F) {
	r := sampleRoot(f)
	data, _, err := r.Encode()
	check(f, err)
	f.Add(data)
	f.Fuzz(func(t *testing.T, data []byte) {
		pack, _, err := ReadRoot(cidOf(cid.DagCBOR, data), data)
		if err != nil {
			if !errors.Is(err, ErrCorrupt) {
				t.Errorf("got %v, want ErrCorrupt", err)
			}
			return
		}
		if pack != nil {
			if _, _, err := pack.Encode(); err != nil {
				t.Errorf("the decoded root cannot be encoded again: %v", err)
			}
		}
	})
}

// The links of an accepted interior node add up to the declared size.
func FuzzInterior(f *testing.F) {
	nodes, leaf := interiorNodes{}, cidOf(cid.Raw, []byte("leaf"))
	below := interiorNode(f, nodes, sizedLink{leaf, 1})
	f.Add(nodes[interiorNode(f, nodes, sizedLink{below, 1}, sizedLink{leaf, 9})], int64(10))
	f.Add([]byte{0x0a, 0x02, 0x08, 0x02}, int64(0))
	f.Add([]byte{}, int64(10))
	f.Fuzz(func(t *testing.T, data []byte, size int64) {
		items, err := parseInterior(data, size)
		if err != nil {
			return
		}
		var sum int64
		for _, it := range items {
			if it.size < 1 || it.size > size {
				t.Fatalf("a link of %d bytes was accepted in a node of %d bytes", it.size, size)
			}
			sum += it.size
		}
		if sum != size || len(items) > MaxLinks {
			t.Fatalf("accepted %d links that add up to %d bytes, for a declared size of %d", len(items), sum, size)
		}
	})
}
