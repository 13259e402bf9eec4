package store

import (
	"bytes"
	"errors"
	"reflect"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

func confidentialBase(t *testing.T, s *Store) rootnode.Base {
	image := func(kind string) rootnode.Entry {
		return addBytes(t, s, append([]byte(kind), make([]byte, 4096-len(kind))...), kind)
	}
	b := rootnode.Base{
		Name: "debian:12-confidential", Firmware: image("firmware"), Kernel: image("kernel"), Initrd: image("initrd"), Modules: image("modules"), Rootfs: image("rootfs"),
		Runtime: &rootnode.Runtime{CommandLine: "quiet", Agent: make([]byte, 32), Firmware: rootnode.FirmwareSummary{Digest: make([]byte, 48), Sections: [][3]uint32{{1, 2, 3}}, Table: 4, Reset: 5}},
	}
	b.Modules.Verity, b.Rootfs.Verity = bytes.Repeat([]byte{1}, 32), bytes.Repeat([]byte{2}, 32)
	return b
}

func TestConfidentialPackIsFetchedWithItsFirmware(t *testing.T) {
	_, origin, node := newOriginAndNode(t)
	want, key := confidentialBase(t, origin), testKey("owner")
	pack := rootnode.Root{Name: "db", Base: must(origin.PutBase(t.Context(), want, key)), Layers: []rootnode.Entry{want.Modules}}
	pack.Run.Confidential = run.ConfidentialLocked
	c := must(origin.PutPack(t.Context(), pack, key))
	check(t, node.Fetch(t.Context(), c, FetchOptions{From: []peer.ID{"origin"}}))
	root, base := must(node.Pack(t.Context(), c)), must(node.Base(t.Context(), pack.Base))
	want.Version, want.Author = 4, base.Author
	if root.Version != 4 || !reflect.DeepEqual(root.Layers, pack.Layers) || !reflect.DeepEqual(*base, want) {
		t.Errorf("got the pack %+v on %+v", root, base)
	}
	_, err := node.Path(base.Firmware)
	check(t, err)
	if alone := root.ServiceAlone(&rootnode.Service{}); alone.Run.Confidential != run.ConfidentialLocked {
		t.Error("a service of a confidential pack is not confidential")
	}
}

func TestHalfConfidentialRootsAreRefused(t *testing.T) {
	s, key := openStore(t, t.TempDir()), testKey("owner")
	for name, spoil := range map[string]func(*rootnode.Base){
		"no firmware":           func(b *rootnode.Base) { b.Firmware = rootnode.Entry{} },
		"no runtime":            func(b *rootnode.Base) { b.Runtime = nil },
		"no initramfs":          func(b *rootnode.Base) { b.Initrd = rootnode.Entry{} },
		"no root of the rootfs": func(b *rootnode.Base) { b.Rootfs.Verity = nil },
		"a short root":          func(b *rootnode.Base) { b.Modules.Verity = []byte{1} },
		"a partial block": func(b *rootnode.Base) {
			b.Rootfs = addBytes(t, s, []byte("x"), "rootfs")
			b.Rootfs.Verity = b.Modules.Verity
		},
		"a line that simulates":   func(b *rootnode.Base) { b.Runtime.CommandLine = b.Runtime.CommandLineFor(true) },
		"a zero byte in the line": func(b *rootnode.Base) { b.Runtime.CommandLine += "\x00" },
		"no firmware digest":      func(b *rootnode.Base) { b.Runtime.Firmware.Digest = nil },
	} {
		b := confidentialBase(t, s)
		spoil(&b)
		if _, err := s.PutBase(t.Context(), b, key); !errors.Is(err, ErrCorrupt) {
			t.Errorf("%s: %v", name, err)
		}
	}
	b := confidentialBase(t, s)
	base, on := must(s.PutBase(t.Context(), b, key)), rootnode.RunConfig{Confidential: run.ConfidentialOn}
	for name, r := range map[string]rootnode.Root{
		"an ordinary pack":       {Base: base},
		"an ordinary base":       {Base: smallBase(t, s), Run: on},
		"a layer without a root": {Base: base, Run: on, Layers: []rootnode.Entry{b.Kernel}},
		"an unknown mode":        {Base: base, Run: rootnode.RunConfig{Settings: run.Settings{Confidential: "maybe"}}},
	} {
		r.Name = "db"
		if _, err := s.PutPack(t.Context(), r, key); !errors.Is(err, ErrCorrupt) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
