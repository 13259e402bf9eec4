package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/internal/protocol/guestwire"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store"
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
	found, err := filepath.Glob(filepath.Join(dir, ".cache", "initramfs-*"))
	if err != nil || len(found) != 1 {
		return nil, fmt.Errorf("initramfs: found %v, %w", found, err)
	}
	bare, err := bootBare(ctx, e, vm, found[0], accel)
	if err != nil {
		return nil, err
	}
	e.logf("vm-boot (%s): managed %s, bare %s", accel, managed.Round(time.Millisecond), bare.Round(time.Millisecond))
	return map[string]float64{"vm-boot-ratio": managed.Seconds() / bare.Seconds(), "vm-boot": managed.Seconds()}, nil
}

// benchVM returns a small VM of the base. It uses the folder FORMATION_VM_BASE (vmlinuz,
// modules.cpio, rootfs.sqfs) if that is set, and otherwise the base's CAR.
func benchVM(ctx context.Context, e *env) (fogvm.VM, error) {
	vm := fogvm.VM{ID: "bench-0", Incarnation: "1", Run: true, VCPU: 1, MemoryBytes: 512 << 20, DiskBytes: 1 << 30,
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
		entry store.Entry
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

func bootManaged(ctx context.Context, e *env, dir string, vm fogvm.VM) (took time.Duration, accel string, err error) {
	err = withManager(ctx, e, dir, func(ctx context.Context, m *fogvm.Manager) error {
		start := time.Now()
		s, err := syncVM(ctx, m, vm, func(s fogvm.Status) bool { return !s.AgentAt.IsZero() })
		took, accel = s.AgentAt.Sub(start), s.Accel
		return err
	})
	if err != nil {
		return 0, "", fmt.Errorf("managed boot: %w", err)
	}
	return took, accel, nil
}

// withManager calls f with a running manager that uses no templates, and then stops its VMs.
func withManager(ctx context.Context, e *env, dir string, f func(context.Context, *fogvm.Manager) error) error {
	return withManagerOf(ctx, e, fogvm.Config{Dir: dir, Templates: "off"}, f)
}

func withManagerOf(ctx context.Context, e *env, cfg fogvm.Config, f func(context.Context, *fogvm.Manager) error) (err error) {
	cfg.ShimCommand, cfg.GuestBinary = e.command(ctx, filepath.Join(e.Bin, "formd"), "vm").Args, filepath.Join(e.Bin, "form-guest")
	cfg.Logger = slog.New(slog.NewTextHandler(e.Log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	m, err := fogvm.New(cfg)
	if err != nil {
		return err
	}
	stop := runInBackground(ctx, m.Run)
	defer func() { err = errors.Join(err, stop()) }()
	return errors.Join(f(ctx, m), endVMs(ctx, m))
}

func endVMs(ctx context.Context, m *fogvm.Manager) error {
	_, err := syncUntil(ctx, m, nil, func(list []fogvm.Status) bool { return len(list) == 0 })
	return err
}

// syncVM makes vm the only VM, and waits until cond is true for its current restart.
func syncVM(ctx context.Context, m *fogvm.Manager, vm fogvm.VM, cond func(fogvm.Status) bool) (fogvm.Status, error) {
	list, err := syncUntil(ctx, m, []fogvm.VM{vm}, func(list []fogvm.Status) bool {
		return len(list) > 0 && list[0].Restart == vm.Restart && (cond(list[0]) || list[0].Phase == fogvm.Failed)
	})
	if err != nil {
		return fogvm.Status{}, err
	}
	if list[0].Phase == fogvm.Failed {
		err = errors.New(list[0].Reason)
	}
	return list[0], err
}

// syncUntil makes vms the only VMs, and returns the manager's list once done accepts it.
func syncUntil(ctx context.Context, m *fogvm.Manager, vms []fogvm.VM, done func([]fogvm.Status) bool) ([]fogvm.Status, error) {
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

// bootBare times the plain QEMU command. It does not count creating the disk, because a user would
// have one ready.
func bootBare(ctx context.Context, e *env, vm fogvm.VM, initramfs, accel string) (time.Duration, error) {
	disk := filepath.Join(e.Dir, "bare.raw")
	if err := os.WriteFile(disk, nil, 0o600); err != nil {
		return 0, err
	}
	if err := os.Truncate(disk, int64(vm.DiskBytes)); err != nil {
		return 0, err
	}
	if err := runIn(ctx, ".", "mkfs.ext4", "-q", "-F", disk); err != nil {
		return 0, err
	}
	socket := filepath.Join(e.Dir, "agent")
	l, err := net.Listen("unix", socket)
	if err != nil {
		return 0, err
	}
	defer l.Close()
	cpu := map[string]string{"kvm": "host", "tcg": "max,erms=off,fsrm=off,la57=off"}[accel]
	argv := []string{"-nodefaults", "-nographic", "-machine", "q35", "-accel", accel, "-cpu", cpu,
		"-m", fmt.Sprintf("%dM", vm.MemoryBytes>>20), "-smp", fmt.Sprint(vm.VCPU),
		"-kernel", vm.Kernel, "-initrd", initramfs, "-append", "console=ttyS0 quiet", "-serial", "file:" + filepath.Join(e.Dir, "console"),
		"-device", "virtio-serial-pci", "-chardev", "socket,id=agent,path=" + socket, "-device", "virtserialport,chardev=agent,name=" + guestwire.PortName,
		"-drive", "if=none,id=disk,format=raw,file=" + disk, "-device", "virtio-blk-pci,drive=disk,serial=" + guestwire.DiskSerial}
	for i, path := range vm.Lowers {
		id := guestwire.LayerSerial(i)
		argv = append(argv, "-drive", "if=none,readonly=on,format=raw,id="+id+",file="+path, "-device", "virtio-blk-pci,drive="+id+",serial="+id)
	}
	cmd := exec.CommandContext(ctx, "qemu-system-x86_64", argv...)
	var said strings.Builder
	cmd.Stderr = &said
	start := time.Now()
	if err := cmd.Start(); err != nil {
		return 0, err
	}
	defer func() {
		// QEMU is killed on purpose, so its exit status does not matter.
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}()
	stop := context.AfterFunc(ctx, func() { l.Close() })
	defer stop()
	c, err := l.Accept()
	if err != nil {
		return 0, fmt.Errorf("bare boot: %w %s", err, said.String())
	}
	agent, err := guestwire.Connect(ctx, c)
	if err != nil {
		return 0, fmt.Errorf("bare boot: %w %s", err, said.String())
	}
	took := time.Since(start)
	return took, agent.Close()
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
			err := withManager(ctx, e, filepath.Join(e.Dir, fmt.Sprint(init, round)), func(ctx context.Context, m *fogvm.Manager) error {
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
