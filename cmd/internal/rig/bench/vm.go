package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// benchBoot times a VM from the request to its agent's hello, including disk, initramfs and shim.
// It compares that with the same kernel and initramfs under a plain QEMU command.
func benchBoot(ctx context.Context, e *env) (map[string]float64, error) {
	vm, err := benchVM(ctx, e)
	if err != nil {
		return nil, err
	}
	dir := filepath.Join(e.Dir, "vms")
	managed, accel, err := bootManaged(ctx, e, dir, vm)
	if err != nil {
		return nil, err
	}
	plain, err := newBareVM(ctx, e, vm, dir, accel)
	if err != nil {
		return nil, err
	}
	began := time.Now()
	_, err = plain.boot(ctx)
	bare := time.Since(began)
	if err != nil {
		return nil, err
	}
	e.logf("vm-boot (%s): managed %s, bare %s", accel, managed.Round(time.Millisecond), bare.Round(time.Millisecond))
	return map[string]float64{"vm-boot-ratio": managed.Seconds() / bare.Seconds(), "vm-boot": managed.Seconds()}, nil
}

// benchVM returns a small VM of the base. It uses the folder FORMATION_VM_BASE (vmlinuz,
// modules.cpio, rootfs.sqfs) if that is set, and otherwise the base's CAR.
func benchVM(ctx context.Context, e *env) (vmspec.VM, error) {
	vm := vmspec.VM{ID: "bench-0", Incarnation: "1", Run: true, VCPU: 1, MemoryBytes: 512 << 20, DiskBytes: 1 << 30,
		Guest: guestwire.Config{Hostname: "bench"}}
	if dir := os.Getenv("FORMATION_VM_BASE"); dir != "" {
		vm.Kernel, vm.Initrd = filepath.Join(dir, "vmlinuz"), filepath.Join(dir, "modules.cpio")
		vm.Lowers = []string{filepath.Join(dir, "rootfs.sqfs")}
		return vm, nil
	}
	st, root, err := importBase(ctx, e)
	if err != nil {
		return vm, err
	}
	defer st.Close()
	base, err := st.Base(ctx, root)
	if err != nil {
		return vm, err
	}
	var lowers [2]string
	for _, p := range []struct {
		into  *string
		entry rootnode.Entry
	}{{&vm.Kernel, base.Kernel}, {&vm.Initrd, base.Initrd}, {&lowers[0], base.Modules}, {&lowers[1], base.Rootfs}} {
		if *p.into, err = st.Path(p.entry); err != nil {
			return vm, err
		}
	}
	vm.Lowers = lowers[:]
	return vm, nil
}

var errNoBase = errors.New("no base: set FORMATION_BASE to its CAR (scripts/base.sh builds one)")

// importBase opens the store in e.Dir and imports the base. The caller must close the store.
func importBase(ctx context.Context, e *env) (*store.Store, cid.Cid, error) {
	if e.BaseCAR == "" {
		return nil, cid.Undef, errNoBase
	}
	f, err := os.Open(e.BaseCAR)
	if err != nil {
		return nil, cid.Undef, err
	}
	defer f.Close()
	st, err := store.Open(store.Config{Dir: filepath.Join(e.Dir, "store"), Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return nil, cid.Undef, err
	}
	root, err := st.Import(ctx, f)
	if err != nil {
		return nil, cid.Undef, errors.Join(err, st.Close())
	}
	return st, root, nil
}

func bootManaged(ctx context.Context, e *env, dir string, vm vmspec.VM) (took time.Duration, accel string, err error) {
	err = withManager(ctx, e, dir, func(ctx context.Context, m *vmhost.Manager) error {
		start := time.Now()
		s, err := syncVM(ctx, m, vm, func(s vmspec.Status) bool { return !s.AgentAt.IsZero() })
		took, accel = s.AgentAt.Sub(start), s.Accel
		return err
	})
	if err != nil {
		return 0, "", fmt.Errorf("managed boot: %w", err)
	}
	return took, accel, nil
}

// withManager calls f with a running manager that uses no templates, and then stops its VMs.
func withManager(ctx context.Context, e *env, dir string, f func(context.Context, *vmhost.Manager) error) error {
	return withManagerOf(ctx, e, vmhost.Config{Dir: dir, Templates: "off"}, f)
}

func withManagerOf(ctx context.Context, e *env, cfg vmhost.Config, f func(context.Context, *vmhost.Manager) error) (err error) {
	cfg.ShimCommand, cfg.GuestBinary = e.command(ctx, filepath.Join(e.Bin, "formd"), "vm").Args, filepath.Join(e.Bin, "form-guest")
	cfg.Logger = slog.New(slog.NewTextHandler(e.Log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	m, err := vmhost.New(cfg)
	if err != nil {
		return err
	}
	stop := runInBackground(ctx, m.Run)
	defer func() { err = errors.Join(err, stop()) }()
	return errors.Join(f(ctx, m), endVMs(ctx, m))
}

func endVMs(ctx context.Context, m *vmhost.Manager) error {
	_, err := syncUntil(ctx, m, nil, func(list []vmspec.Status) bool { return len(list) == 0 })
	return err
}

// syncVM makes vm the only VM, and waits until cond is true for its current restart.
func syncVM(ctx context.Context, m *vmhost.Manager, vm vmspec.VM, cond func(vmspec.Status) bool) (vmspec.Status, error) {
	list, err := syncUntil(ctx, m, []vmspec.VM{vm}, func(list []vmspec.Status) bool {
		return len(list) > 0 && list[0].Restart == vm.Restart && (cond(list[0]) || list[0].Phase == vmspec.Failed)
	})
	if err != nil {
		return vmspec.Status{}, err
	}
	if list[0].Phase == vmspec.Failed {
		err = errors.New(list[0].Reason)
	}
	return list[0], err
}

// syncUntil makes vms the only VMs, and returns the manager's list once done accepts it.
func syncUntil(ctx context.Context, m *vmhost.Manager, vms []vmspec.VM, done func([]vmspec.Status) bool) ([]vmspec.Status, error) {
	if err := m.Sync(ctx, vms); err != nil {
		return nil, err
	}
	for {
		if list := m.List(); done(list) {
			return list, nil
		}
		if !wakeup.Wait(ctx, m.Changed()) {
			return nil, fmt.Errorf("%w: %+v", ctx.Err(), m.List())
		}
	}
}

// benchSystemd boots the example alternately with systemd and with the agent as process 1, and
// compares the times to the first answer.
func benchSystemd(ctx context.Context, e *env) (map[string]float64, error) {
	vm, err := exampleVM(ctx, e)
	if err != nil {
		return nil, err
	}
	seconds := map[string][]float64{}
	for round := range 5 {
		for _, init := range []string{guestwire.InitAgent, guestwire.InitSystemd} {
			vm.Guest.Init = init
			err := withManager(ctx, e, filepath.Join(e.Dir, fmt.Sprint(init, round)), func(ctx context.Context, m *vmhost.Manager) error {
				_, took, err := timeFirstAnswer(ctx, m, vm)
				seconds[init] = append(seconds[init], took.Seconds())
				return err
			})
			if err != nil {
				return nil, fmt.Errorf("%s: %w", init, err)
			}
		}
	}
	e.logf("vm-systemd: first answer after %.1f s with the agent, %.1f s with systemd", seconds[guestwire.InitAgent], seconds[guestwire.InitSystemd])
	return map[string]float64{"vm-systemd-ratio": median(seconds[guestwire.InitSystemd]) / median(seconds[guestwire.InitAgent])}, nil
}
