package main

import (
	"context"
	"crypto/ed25519"
	"fmt"
	"io"
	"path/filepath"
	"time"

	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/store/rootnode"
)

// benchCommit changes one file in a VM with a 1 GiB disk and commits it, as form commit does.
func benchCommit(ctx context.Context, e *env) (map[string]float64, error) {
	vm, err := benchVM(ctx, e)
	if err != nil {
		return nil, err
	}
	st, base, err := importBase(ctx, e)
	if err != nil {
		return nil, err
	}
	defer st.Close()
	o := build.CommitOptions{Store: st, CacheDir: filepath.Join(e.Dir, "build"), Changes: build.Changes{IsGuestFile: guestwire.IsWrittenByAgent},
		Key: ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))}
	o.Root = rootnode.Root{Name: "bench", Base: base, Run: rootnode.RunConfig{VCPU: vm.VCPU, MemoryBytes: vm.MemoryBytes, DiskBytes: vm.DiskBytes}}
	if o.Parent, err = st.PutPack(ctx, o.Root, o.Key); err != nil {
		return nil, err
	}
	out := map[string]float64{}
	err = withManager(ctx, e, filepath.Join(e.Dir, "vms"), func(ctx context.Context, m *vmhost.Manager) error {
		if _, err := syncVM(ctx, m, vm, func(s vmspec.Status) bool { return s.Ready }); err != nil {
			return err
		}
		if err := inGuest(ctx, m, vm.ID, io.Discard, "sh", "-c", "echo changed >>/etc/issue"); err != nil {
			return err
		}
		start := time.Now()
		r, w := io.Pipe()
		go func() { w.CloseWithError(inGuest(ctx, m, vm.ID, w, guestwire.ReadChangesCommand(true)...)) }()
		id, files, err := build.Commit(ctx, o, r)
		if err != nil {
			return err
		}
		out["commit-time"] = time.Since(start).Seconds()
		pack, err := st.Pack(ctx, id)
		if err != nil {
			return err
		}
		if files.Files != 1 || len(pack.Layers) != 1 {
			return fmt.Errorf("%d files in %d layers were committed, not one", files.Files, len(pack.Layers))
		}
		out["commit-size"] = float64(pack.Layers[0].Size) / (1 << 20)
		return nil
	})
	return out, err
}
