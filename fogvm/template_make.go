package fogvm

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest"
)

const (
	templateTimeout = 10 * time.Minute
	// templateNice gives the template's VM a tenth of a guest's CPU time while it reads a pack.
	templateNice = 10
	// templateProcess is its process name, so that it is not mistaken for a replica's QEMU.
	templateProcess = "form-template"
)

// makeTemplate boots a VM without a writable disk until it waits, and saves it.
func (q *qemuHypervisor) makeTemplate(ctx context.Context, r templateRecipe) (*template, error) {
	ctx, cancel := context.WithTimeout(ctx, templateTimeout)
	defer cancel()
	memory, err := sealableFile()
	if err != nil {
		return nil, err
	}
	devices, err := sealableFile()
	if err != nil {
		return nil, errors.Join(err, memory.Close())
	}
	t := &template{id: rand.Text(), of: r.of, memory: memory, devices: devices}
	if err = memory.Truncate(int64(r.vm.MemoryBytes)); err == nil {
		err = q.fillTemplate(ctx, r, t)
	}
	if err == nil {
		err = errors.Join(sealFile(memory), sealFile(devices))
	}
	if err != nil {
		return nil, errors.Join(err, t.close())
	}
	return t, nil
}

func sealableFile() (*os.File, error) { return newMemoryFile("template", unix.MFD_ALLOW_SEALING) }

func newMemoryFile(name string, flags int) (*os.File, error) {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC|flags)
	if err != nil {
		return nil, fmt.Errorf("memfd: %w", err)
	}
	return os.NewFile(uintptr(fd), name), nil
}

func sealFile(f *os.File) error {
	if _, err := unix.FcntlInt(f.Fd(), unix.F_ADD_SEALS, unix.F_SEAL_WRITE|unix.F_SEAL_GROW|unix.F_SEAL_SHRINK|unix.F_SEAL_SEAL); err != nil {
		return fmt.Errorf("seal a template: %w", err)
	}
	return nil
}

// fillTemplate runs a VM with t as its memory. The VM mounts an owner's layers, so it is confined
// like a guest, with its own user and cgroup. It has no network.
func (q *qemuHypervisor) fillTemplate(ctx context.Context, r templateRecipe, t *template) (err error) {
	spec, cache := shimSpec{VM: r.vm, Accel: r.accel, CounterKHz: q.counterKHz}, filepath.Join(q.cfg.Dir, cacheDir)
	if spec.QEMU, err = exec.LookPath(q.cfg.QEMU); err != nil {
		return err
	}
	if spec.Initramfs, err = ensureInitramfs(cache, q.cfg.GuestBinary, r.vm.Initrd); err != nil {
		return err
	}
	name := filepath.Join(cache, t.id)
	if spec.UID, spec.GID, err = q.qemuCredentials(name); err != nil {
		return err
	}
	group, unconfined := newCgroup(cgroupRoot, cgroupName(name), r.vm)
	defer func() { err = errors.Join(err, group.remove()) }()
	m, err := startQEMU("", spec, t, io.Discard)
	if err != nil {
		return err
	}
	defer m.close()
	if err := errors.Join(unconfined, group.addProcess(m.pid)); err != nil {
		q.log.Debug("a template is made outside its cgroup", "err", err) // each shim warns about the same problem
	}
	console := &tailWriter{to: io.Discard}
	var reading sync.WaitGroup
	reading.Go(func() { _, _ = io.Copy(console, m.console) }) // ends with QEMU
	stop := context.AfterFunc(ctx, m.close)
	err = q.prepareTemplate(m, group, r.load)
	if err == nil {
		err = m.saveTemplate(ctx, t)
	}
	stop()
	m.kill("it is saved")
	<-m.exited
	reading.Wait()
	if err != nil {
		output := cmp.Or(lastLine(console.String(), "level=ERROR"), lastLine(m.stderr.String(), ""))
		return errors.Join(fmt.Errorf("%w; the VM printed %q", err, guest.ClipReason(output)), ctx.Err())
	}
	return nil
}

// prepareTemplate returns when the VM can be saved. The VM boots at normal priority, because a
// kernel that is short of CPU miscalibrates its timers.
func (q *qemuHypervisor) prepareTemplate(m *qemuProcess, group *cgroup, load *guest.Preload) error {
	hung := time.AfterFunc(firstBootTimeout, m.close)
	agent, err := guest.AwaitTemplate(m.agent)
	if !hung.Stop() {
		return fmt.Errorf("%s within %v", endedNoBoot, firstBootTimeout)
	}
	if err == nil {
		err = agent.CheckClock()
	}
	if err != nil || load == nil {
		return err
	}
	if err := errors.Join(group.lowerCPUWeight(), unix.Setpriority(unix.PRIO_PGRP, m.pid, templateNice)); err != nil {
		q.log.Debug("a template is made at the usual priority", "err", err)
	}
	return agent.Preload(*load)
}

func (m *qemuProcess) saveTemplate(ctx context.Context, t *template) error {
	<-m.monitorReady
	if err := m.qmp.execute(ctx, "stop"); err != nil {
		return err
	}
	state, err := reopenFile(t.devices, os.O_RDWR)
	if err != nil {
		return err
	}
	return errors.Join(m.saveDevices(ctx, state), state.Close())
}
