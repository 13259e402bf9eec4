package proc

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"os"
	"path/filepath"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/sim/scenario"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// addPack puts the pack of all instances into a node's store: on the base from a CAR file, or a fake
// one if car is empty. For a site, the file has the pack itself. The same seed gives the same pack.
func addPack(ctx context.Context, dir, scratch, car string, p *scenario.Plan) (id string, err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	s, err := store.Open(store.Config{Dir: dir})
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	if p.Workload.Site && car != "" {
		pack, err := importCAR(ctx, s, car)
		if err != nil {
			return "", err
		}
		return pack.String(), s.Pin(ctx, pack)
	}
	key := newOwner(p.Seed, 0).key
	root := rootnode.Root{Name: "sim", Run: rootnode.RunConfig{VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30}}
	if p.Workload.Site {
		root.Run.Volumes, root.Run.Expose = []storerun.Volume{{Path: "/data", Bytes: 1 << 30}}, []rootnode.Port{{Port: sitePort, Proto: "tcp", Public: true}}
	}
	if car == "" {
		err = fillFakePack(ctx, s, &root, scratch, key)
	} else {
		root.Run.Entrypoint = []string{"/bin/sh", "-c", tickScript}
		root.Base, err = importCAR(ctx, s, car)
	}
	if err != nil {
		return "", err
	}
	pack, err := s.PutPack(ctx, root, key)
	if err != nil {
		return "", err
	}
	return pack.String(), s.Pin(ctx, pack)
}

// fillFakePack gives root a base and a layer of a few kilobytes. No driver opens their images.
func fillFakePack(ctx context.Context, s *store.Store, root *rootnode.Root, scratch string, key ed25519.PrivateKey) (err error) {
	image := func(kind, format string) (e rootnode.Entry, err error) {
		path := filepath.Join(scratch, kind)
		if err := os.WriteFile(path, bytes.Repeat([]byte(kind), 1000), 0o600); err != nil {
			return e, err
		}
		return s.AddImage(ctx, path, kind, format) // consumes the file
	}
	kernel, e1 := image("kernel", "vmlinuz")
	initrd, e2 := image("initrd", "cpio")
	modules, e3 := image("modules", "squashfs")
	rootfs, e4 := image("rootfs", "squashfs")
	layer, e5 := image("layer", "squashfs")
	if err := errors.Join(e1, e2, e3, e4, e5); err != nil {
		return err
	}
	root.Layers, root.Run.Entrypoint = []rootnode.Entry{layer}, []string{"/bin/true"}
	root.Base, err = s.PutBase(ctx, rootnode.Base{Name: "sim:1", Kernel: kernel, Initrd: initrd, Modules: modules, Rootfs: rootfs}, key)
	return err
}

// tickScript is the entrypoint of real VMs. Its output shows that they run.
const tickScript = "while :; do echo tick; sleep 0.5; done"

// sitePort is the port on which a site serves its rows.
const sitePort = 8080

func importCAR(ctx context.Context, s *store.Store, car string) (cid.Cid, error) {
	f, err := os.Open(car)
	if err != nil {
		return cid.Undef, err
	}
	defer func() { _ = f.Close() }() // only read
	return s.Import(ctx, f)
}
