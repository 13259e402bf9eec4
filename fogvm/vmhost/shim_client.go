package vmhost

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/vmlog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/cgroup"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/launch"
	"github.com/formthefog/formation/fogvm/vmhost/internal/limits"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/templates"
	"github.com/formthefog/formation/fogvm/vmhost/internal/tsc"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/tools"
	"github.com/formthefog/formation/internal/wakeup"
)

type qemuHypervisor struct {
	cfg            Config
	log            *slog.Logger
	accel          accelChoice
	templates      *templates.Pool
	hasThreadedNBD atomic.Bool    // known once QEMU was asked
	counterKHz     uint64         // of this host
	sharer         *limits.Sharer // nil without Config.Strangers
}

func newQEMU(cfg Config) (hypervisor, error) {
	if len(cfg.ShimCommand) == 0 || cfg.GuestBinary == "" {
		return nil, errors.New("fogvm: the QEMU driver needs ShimCommand and GuestBinary")
	}
	if !slices.Contains([]string{"", "auto", "on", "off"}, cfg.Templates) {
		return nil, fmt.Errorf("fogvm: templates %q: want auto, on or off", cfg.Templates)
	}
	cfg.QEMU = cmp.Or(cfg.QEMU, tools.QEMU(runtime.GOARCH).Name)
	if cfg.StopTimeout <= 0 {
		cfg.StopTimeout = 20 * time.Second
	}
	if err := cgroup.Sweep(cgroup.Root, time.Now()); err != nil {
		cfg.Logger.Warn("cannot remove stale cgroups", "err", err)
	}
	q := &qemuHypervisor{cfg: cfg, log: cfg.Logger, counterKHz: tsc.KHz(), sharer: newSharer(cfg)}
	q.templates = templates.NewPool(cfg.Logger, q)
	if cfg.Bridge != nil {
		if err := cfg.Bridge.Check(); err != nil {
			return nil, err
		}
	}
	uid, gid, err := q.qemuCredentials(cfg.Dir)
	if err != nil {
		return nil, err
	}
	q.accel.try = func() error { return launch.TryKVM(cfg.QEMU, uid, gid) }
	if err := q.chooseAccel(); err != nil {
		return nil, err
	}
	return q, nil
}

// wantsFixedAddresses reports whether tests have traded their guests' random addresses for speed. An emulator
// translates a program again at each new address.
func wantsFixedAddresses() bool { return os.Getenv("FORMATION_TEST_FIXED_ADDRESSES") != "" }

func (q *qemuHypervisor) mayEmulate() bool { return q.cfg.Accel != "kvm" }

func (q *qemuHypervisor) start(ctx context.Context, dir string, vm vmspec.VM, rule *copyrules.Rule) (runningVM, error) {
	var spec vmspec.Spec
	prepare, prepareCtx := errgroup.WithContext(ctx)
	makeDisk := disks.MakeDisk
	if vm.Confidential != nil {
		makeDisk = disks.MakeBlankDisk
	}
	if !vm.IsKeyKeeper() {
		prepare.Go(func() error { return makeDisk(prepareCtx, filepath.Join(dir, rundir.DiskFile), vm.DiskBytes) })
	}
	if vm.VolumeBytes > 0 {
		prepare.Go(func() error {
			return makeDisk(prepareCtx, filepath.Join(disks.VolumeDir(dir), rundir.DiskFile), vm.VolumeBytes)
		})
	}
	prepare.Go(func() (err error) {
		spec, err = q.define(dir, vm)
		return err
	})
	if err := prepare.Wait(); err != nil {
		return nil, err
	}
	spec.Rule = rule
	if strings.HasSuffix(dir, disks.NextSuffix) {
		spec.Beside = rand.Text()
	}
	from, err := q.openTemplate(vm, spec.Accel)
	if err != nil {
		q.log.Warn("cannot look up the VM's template; booting it", "instance", vm.ID, "err", err)
	}
	if from != nil {
		defer from.Close()
		spec.Template, spec.TemplateID, spec.TemplateOf = true, from.ID, from.Of
		q.log.Info("VM starts from a template", "instance", vm.ID, "of", from.Of)
	}
	// The state is never synced. After a power cut, that of the previous run must not say what the disk has.
	if err := os.RemoveAll(filepath.Join(dir, rundir.StateFile)); err != nil {
		return nil, err
	}
	if err := durable.SaveJSON(filepath.Join(dir, rundir.SpecFile), spec); err != nil {
		return nil, err
	}
	if err := q.launchShim(ctx, dir, from); err != nil {
		return nil, err
	}
	return q.newHandle(dir, spec), nil
}

// define returns the definition of a VM in the run directory dir.
func (q *qemuHypervisor) define(dir string, vm vmspec.VM) (spec vmspec.Spec, err error) {
	spec = vmspec.Spec{VM: vm, MayEmulate: q.mayEmulate(), CounterKHz: q.counterKHz, HostCore: launch.HostCore(), FixedAddresses: wantsFixedAddresses(),
		StopTimeout: cmp.Or(vm.StopTimeout, q.cfg.StopTimeout), Egress: q.cfg.Egress, PublicAddresses: q.cfg.PublicAddresses}
	spec.HidesLAN = q.cfg.IsOperator != nil && !q.cfg.IsOperator(vm.OwnerKey)
	if vm.Fence.Network().IsZero() && !vm.Sleep.IsOn() {
		spec.Bridge = guestnet.CardFor(q.cfg.Bridge, vm.ID, vm.OwnerKey)
	}
	if spec.QEMU, err = exec.LookPath(q.cfg.QEMU); err != nil {
		return spec, fmt.Errorf("%w (hint: install %s)", err, tools.QEMU(runtime.GOARCH).Package)
	}
	if err := q.chooseAccel(); err != nil {
		return spec, err
	}
	spec.Accel, _ = q.accelerator()
	if vm.Confidential != nil {
		err = launch.DefineConfidential(dir, &spec)
	} else {
		spec.Initramfs, err = launch.EnsureInitramfs(filepath.Join(filepath.Dir(dir), rundir.CacheDir), q.cfg.GuestBinary, vm.Initrd)
	}
	if err != nil {
		return spec, err
	}
	if vm.Copied && !q.hasThreadedNBD.Load() {
		major, err := launch.AskVersion(spec.QEMU)
		if err != nil {
			return spec, err
		}
		spec.NBDInMainThread = major < 7
		q.hasThreadedNBD.Store(!spec.NBDInMainThread)
	}
	spec.Limits = q.sharer.FirstLimits(vm.OwnerKey)
	spec.UID, spec.GID, err = q.qemuCredentials(dir)
	return spec, err
}

func (q *qemuHypervisor) receive(ctx context.Context, dir string, vm vmspec.VM, from vmspec.Arrival) (runningVM, error) {
	spec, err := q.define(from.RunDir, vm)
	spec.Arrival = &from
	if err == nil {
		err = durable.SaveJSON(filepath.Join(dir, rundir.SpecFile), spec)
	}
	if err == nil {
		err = q.launchShim(ctx, dir, nil)
	}
	if err != nil {
		return nil, err
	}
	return q.newHandle(dir, spec), nil
}

// launchShim starts a keeper in its own session and waits until its shim listens. from may be nil.
func (q *qemuHypervisor) launchShim(ctx context.Context, dir string, from *templates.Template) error {
	r, w, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("launch shim: %w", err)
	}
	defer r.Close()
	out, err := os.OpenFile(filepath.Join(dir, rundir.ShimOutput), os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		w.Close()
		return fmt.Errorf("launch shim: %w", err)
	}
	defer out.Close()
	argv := append(append([]string{}, q.cfg.ShimCommand...), dir)
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdout, cmd.Stderr = out, out
	cmd.Dir = "/"
	cmd.ExtraFiles = []*os.File{w} // ReadyFD
	if from != nil {
		cmd.ExtraFiles = append(cmd.ExtraFiles, from.Memory, from.Devices) // KeeperMemoryFD, KeeperDevicesFD
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	err = cmd.Start()
	w.Close()
	if err != nil {
		return fmt.Errorf("launch shim: %w", err)
	}
	go func() {
		// This only reaps the keeper. Its state file records how it ended.
		_ = cmd.Wait()
	}()
	stop := context.AfterFunc(ctx, func() { r.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	if err := r.SetReadDeadline(time.Now().Add(30 * time.Second)); err != nil {
		return fmt.Errorf("launch shim: %w", err)
	}
	line, err := io.ReadAll(io.LimitReader(r, 4<<10))
	if string(line) == "ok\n" {
		return nil
	}
	killErr := cmd.Process.Kill()
	if errors.Is(killErr, os.ErrProcessDone) {
		killErr = nil
	}
	text := strings.TrimSpace(string(line))
	if text == "" {
		output, readErr := os.ReadFile(out.Name())
		text = vmlog.LastLine(string(bytes.TrimSpace(output)), "")
		err = errors.Join(err, readErr)
	}
	return errors.Join(fmt.Errorf("launch shim: it did not start: %s", text), err, killErr)
}

func (q *qemuHypervisor) adopt(ctx context.Context, dir string) (runningVM, error) {
	c, err := openShimWithRetry(ctx, dir, shimwire.Request{Op: shimwire.OpStatus, Adopts: true, Public: q.cfg.PublicAddresses})
	if err == nil {
		c.Close()
		return q.handleOfRunning(dir), nil
	}
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err := q.removeUnresponsiveShim(ctx, dir, err); err != nil {
		return nil, err
	}
	return nil, ErrNotRunning
}

// openShimWithRetry retries while the shim is alive, because it may be starting or short of CPU. It
// gives up after 1.5 times the request's timeout, which allows two attempts that time out.
func openShimWithRetry(ctx context.Context, dir string, req shimwire.Request) (*shimwire.Conn, error) {
	for last := time.Now().Add(req.ReplyTimeout() * 3 / 2); ; {
		c, err := shimwire.Open(ctx, dir, req)
		if err == nil || time.Now().After(last) || rundir.IsShimGone(dir) {
			return c, err
		}
		if !wakeup.Sleep(ctx, 20*time.Millisecond) {
			return nil, ctx.Err()
		}
	}
}

// removeUnresponsiveShim cleans up after a shim whose request failed with cause. If the lock shows
// that the shim is still alive, it is of no use, and is killed together with its VM.
func (q *qemuHypervisor) removeUnresponsiveShim(ctx context.Context, dir string, cause error) error {
	alive, err := rundir.IsShimAlive(dir)
	if err != nil {
		return errors.Join(cause, err)
	}
	if alive {
		for _, ours := range []error{syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ENOBUFS} {
			if errors.Is(cause, ours) {
				return cause // our own failure: the request never reached the shim
			}
		}
		if err := killShim(ctx, dir); err != nil {
			return errors.Join(fmt.Errorf("a shim holds %s and does not answer: %w", dir, cause), err)
		}
		q.log.Warn("killed a shim that did not answer", "dir", dir, "err", cause)
	}
	return q.cleanUpDeadShim(dir)
}

const killTimeout = 10 * time.Second

// killShim kills the shim and the keeper that have locked dir, and waits until they are gone.
func killShim(ctx context.Context, dir string) error {
	var last rundir.SavedState
	if err := durable.ReadJSON(filepath.Join(dir, rundir.StateFile), &last); err != nil {
		return err
	}
	firstDirs := []string{dir, NextID(dir)}
	if spec := new(vmspec.Spec); durable.ReadJSON(filepath.Join(dir, rundir.SpecFile), spec) == nil && spec.Arrival != nil {
		firstDirs = append(firstDirs, filepath.Join(filepath.Dir(dir), arrivalsDir, spec.Arrival.Name))
	}
	pids := slices.DeleteFunc([]int{last.ShimPID, last.KeeperPID}, func(pid int) bool {
		cmdline, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		return err != nil || !slices.ContainsFunc(firstDirs, func(first string) bool { return bytes.Contains(cmdline, []byte("\x00"+first+"\x00")) })
	})
	if len(pids) == 0 && !rundir.IsShimGone(dir) {
		return fmt.Errorf("process %d is not the shim of %s", last.ShimPID, dir)
	}
	for _, pid := range pids {
		if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	return waitShimGone(ctx, dir)
}

func waitShimGone(ctx context.Context, dir string) error {
	for !rundir.IsShimGone(dir) {
		if !wakeup.Sleep(ctx, 5*time.Millisecond) {
			return ctx.Err()
		}
	}
	return nil
}

func (q *qemuHypervisor) cleanUpDeadShim(dir string) error {
	var errs []error
	var last rundir.SavedState
	if err := durable.ReadJSON(filepath.Join(dir, rundir.StateFile), &last); err == nil && last.PID != 0 {
		if parentPID(last.PID) == cmp.Or(last.KeeperPID, last.ShimPID) {
			return nil // dir is a copy, and the original's VM runs on this host
		}
		errs = append(errs, killStrayQEMU(last.PID, last.ID))
	}
	if err := os.Remove(filepath.Join(dir, shimwire.Socket)); err != nil && !errors.Is(err, os.ErrNotExist) {
		errs = append(errs, err)
	}
	var spec vmspec.Spec
	if err := durable.ReadJSON(filepath.Join(dir, rundir.SpecFile), &spec); err == nil {
		// Creating the cgroup again under the same name gives us a handle to remove it.
		group, _ := cgroup.New(cgroup.Root, cgroup.NameOf(spec, dir), spec.VM) // its limits do not matter
		errs = append(errs, group.Remove())
		if spec.Bridge != nil {
			errs = append(errs, spec.Bridge.RemoveRules())
		}
	}
	return errors.Join(errs...)
}

// parentPID returns 0 if the process is gone.
func parentPID(pid int) int {
	proc, err := procfs.NewProc(pid)
	if err != nil {
		return 0
	}
	stat, _ := proc.Stat() // zero after an error
	return stat.PPID
}

// killStrayQEMU kills a QEMU that outlived its shim. The parent-death signal makes that very
// unlikely, so it first verifies the process's identity.
func killStrayQEMU(pid int, id string) error {
	cmdline, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	if err != nil || !bytes.Contains(cmdline, []byte("\x00guest="+id+"\x00")) {
		return nil
	}
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("end stray QEMU %d: %w", pid, err)
	}
	return nil
}

// firstVMUser is above the UIDs of people and containers. VM users need no passwd entry.
const firstVMUser = 1_900_000_000

// qemuCredentials returns QEMU's user and group, or zeros if we are not root.
func (q *qemuHypervisor) qemuCredentials(dir string) (uid, gid uint32, err error) {
	if os.Geteuid() != 0 {
		return 0, 0, nil
	}
	if q.cfg.User == "" {
		// Each run directory gets its own UID, so a guest that escapes cannot touch other VMs.
		sum, err := strconv.ParseUint(cgroup.Name(dir)[:7], 16, 32)
		if err != nil {
			return 0, 0, err
		}
		id := firstVMUser + uint32(sum%100_000_000)
		return id, id, nil
	}
	u, g, both := strings.Cut(q.cfg.User, ":")
	if !both {
		g = u
	}
	un, err1 := strconv.ParseUint(u, 10, 32)
	gn, err2 := strconv.ParseUint(g, 10, 32)
	if err := errors.Join(err1, err2); err != nil {
		return 0, 0, fmt.Errorf("VM user %q: want uid or uid:gid: %w", q.cfg.User, err)
	}
	return uint32(un), uint32(gn), nil
}

type shimHandle struct {
	q         *qemuHypervisor
	dir       string
	vm        vmspec.VM // as it was started
	stopLimit time.Duration
	template  string // the ID of the template that its shim received; "": none
}

// stopSlack is the time for the shim's later stop steps, after the guest's timeout.
const stopSlack = 15 * time.Second

func (q *qemuHypervisor) newHandle(dir string, spec vmspec.Spec) *shimHandle {
	if spec.VM.Sleep.IsOn() {
		spec.StopTimeout += spec.StopTimeout / 2 // see requestStop
	}
	return &shimHandle{q: q, dir: dir, vm: spec.VM, template: spec.TemplateID, stopLimit: max(q.cfg.StopTimeout, spec.StopTimeout) + stopSlack}
}

// handleOfRunning returns a handle even if the VM's definition cannot be read.
func (q *qemuHypervisor) handleOfRunning(dir string) *shimHandle {
	var spec vmspec.Spec
	if err := durable.ReadJSON(filepath.Join(dir, rundir.SpecFile), &spec); err != nil {
		q.log.Warn("cannot read the definition of a running VM", "dir", dir, "err", err)
	}
	return q.newHandle(dir, spec)
}

func (i *shimHandle) watch(ctx context.Context) <-chan vmspec.Status {
	out := make(chan vmspec.Status)
	go func() {
		defer close(out)
		// Only the lock proves that a shim is gone: connections to a live shim can fail too.
		for !rundir.IsShimGone(i.dir) {
			if c, err := shimwire.Open(ctx, i.dir, shimwire.Request{Op: shimwire.OpStatus}); err == nil {
				stop := context.AfterFunc(ctx, func() { c.Close() })
				i.relayStatus(ctx, c, out)
				stop()
				c.Close()
			}
			if !wakeup.Sleep(ctx, 20*time.Millisecond) {
				return
			}
		}
		// The shim is gone. If it exited normally, its final status is on disk.
		last := vmspec.Status{Phase: vmspec.Failed, Reason: "the VM's shim died"}
		var saved vmspec.Status
		if err := durable.ReadJSON(filepath.Join(i.dir, rundir.StateFile), &saved); err == nil {
			if saved.ShimPID != 0 {
				saved.Phase, saved.Ready, saved.HeldUntil = vmspec.Failed, false, 0
				saved.SetReason(codes.Other, last.Reason)
			}
			last = saved
		}
		wakeup.Put(ctx, out, last)
	}()
	return out
}

func (i *shimHandle) relayStatus(ctx context.Context, c *shimwire.Conn, out chan<- vmspec.Status) {
	for {
		var s vmspec.Status
		if err := c.ReadLine(&s); err != nil {
			return
		}
		if s.ShimPID == 0 {
			return // the final status; the caller reads it from disk
		}
		s.Reason, s.Next = guestwire.ClipReason(s.Reason), nil // a guest may have taken its shim over
		if i.template != "" && s.Template == "" && !s.AgentAt.IsZero() {
			i.q.templates.DropBroken(i.template)
		}
		if !wakeup.Put(ctx, out, s) {
			return
		}
	}
}

func (i *shimHandle) open(ctx context.Context, req shimwire.Request) (net.Conn, error) {
	c, err := shimwire.Open(ctx, i.dir, req)
	if err != nil {
		return nil, err // returning c would give a non-nil net.Conn
	}
	return c, nil
}

func (i *shimHandle) call(ctx context.Context, req shimwire.Request) error {
	c, err := shimwire.Open(ctx, i.dir, req)
	if err != nil {
		return err
	}
	return c.Close()
}

// stop asks the shim to stop. After stopLimit it kills the shim, and with it QEMU.
func (i *shimHandle) stop(ctx context.Context, force bool) error {
	limited, cancel := context.WithTimeout(ctx, i.stopLimit)
	defer cancel()
	err := i.askToStop(limited, force)
	if err == nil || ctx.Err() != nil {
		return err
	}
	return i.q.removeUnresponsiveShim(ctx, i.dir, err)
}

func (i *shimHandle) askToStop(ctx context.Context, force bool) error {
	c, err := openShimWithRetry(ctx, i.dir, shimwire.Request{Op: shimwire.OpStop, Force: force})
	if err != nil {
		return err
	}
	defer c.Close()
	stop := context.AfterFunc(ctx, func() { c.Close() })
	defer stop()
	var one [1]byte
	if _, err := c.Read(one[:]); err != nil && ctx.Err() != nil {
		return ctx.Err()
	}
	// The socket closes a moment before the process is gone.
	return waitShimGone(ctx, i.dir)
}
