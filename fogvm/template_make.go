package fogvm

import (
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
	// templateTime is how long a machine may take until it can be saved.
	templateTime = 10 * time.Minute
	// templateNice gives that machine a tenth of a guest's processor time while it reads a pack.
	templateNice = 10
	// templateProcess is its name in a list of processes, where each QEMU stands for a replica.
	templateProcess = "form-template"
)

// makeTemplate boots a machine without a writable disk until it waits, and saves it.
func (q *qemuHypervisor) makeTemplate(ctx context.Context, r recipe) (*template, error) {
	ctx, cancel := context.WithTimeout(ctx, templateTime)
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
		err = errors.Join(seal(memory), seal(devices))
	}
	if err != nil {
		return nil, errors.Join(err, t.close())
	}
	return t, nil
}

func sealableFile() (*os.File, error) {
	fd, err := unix.MemfdCreate("template", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, fmt.Errorf("memfd: %w", err)
	}
	return os.NewFile(uintptr(fd), "template"), nil
}

func seal(f *os.File) error {
	if _, err := unix.FcntlInt(f.Fd(), unix.F_ADD_SEALS, unix.F_SEAL_WRITE|unix.F_SEAL_GROW|unix.F_SEAL_SHRINK|unix.F_SEAL_SEAL); err != nil {
		return fmt.Errorf("seal a template: %w", err)
	}
	return nil
}

// fillTemplate runs the machine whose memory t is. It mounts an owner's layers, so it is
// confined like a guest: it has a user and a cgroup of its own. Its network leads nowhere.
func (q *qemuHypervisor) fillTemplate(ctx context.Context, r recipe, t *template) (err error) {
	spec, cache := shimSpec{VM: r.vm, Accel: r.accel, CounterKHz: q.counterKHz}, filepath.Join(q.cfg.Dir, cacheDir)
	if spec.QEMU, err = exec.LookPath(q.cfg.QEMU); err != nil {
		return err
	}
	if spec.Initramfs, err = initramfs(cache, q.cfg.GuestBinary, r.vm.Initrd); err != nil {
		return err
	}
	name := filepath.Join(cache, t.id)
	if spec.UID, spec.GID, err = q.credentials(name); err != nil {
		return err
	}
	group, unconfined := newCgroup(cgroupRoot, cgroupName(name), r.vm)
	defer func() { err = errors.Join(err, group.remove()) }()
	m, err := startMachine("", spec, nil, t, io.Discard)
	if err != nil {
		return err
	}
	defer m.close()
	if err := errors.Join(unconfined, group.enter(m.pid)); err != nil {
		q.log.Debug("a template is made outside its cgroup", "error", err) // each shim warns of the same
	}
	console := &tailWriter{to: io.Discard}
	var reading sync.WaitGroup
	reading.Go(func() { _, _ = io.Copy(console, m.console) }) // ends with QEMU
	stop := context.AfterFunc(ctx, m.close)
	err = q.prepareTemplate(m, group, r.load)
	if err == nil {
		err = m.save(ctx, t)
	}
	stop()
	m.kill("it is saved")
	<-m.exited
	reading.Wait()
	if err != nil {
		said := orElse(lastLine(console.String(), "level=ERROR"), lastLine(m.stderr.String(), ""))
		return errors.Join(fmt.Errorf("%w; the machine said %q", err, guest.ClipReason(said)), ctx.Err())
	}
	return nil
}

// prepareTemplate returns when the machine can be saved. It boots at the usual priority, since
// a starved kernel measures its timers wrongly.
func (q *qemuHypervisor) prepareTemplate(m *machine, group *cgroup, load *guest.Preload) error {
	hung := time.AfterFunc(bootTurn, m.close)
	agent, err := guest.AwaitTemplate(m.agent)
	if !hung.Stop() {
		return fmt.Errorf("%s within %v", endedNoBoot, bootTurn)
	}
	if err == nil {
		err = agent.CheckClock()
	}
	if err != nil || load == nil {
		return err
	}
	if err := errors.Join(group.giveWay(), unix.Setpriority(unix.PRIO_PGRP, m.pid, templateNice)); err != nil {
		q.log.Debug("a template is made at the usual priority", "error", err)
	}
	return agent.Preload(*load)
}

func (m *machine) save(ctx context.Context, t *template) error {
	<-m.greeted
	if err := m.qmp.execute(ctx, "stop"); err != nil {
		return err
	}
	state, err := again(t.devices, os.O_RDWR)
	if err != nil {
		return err
	}
	return m.migrate(ctx, "migrate", state)
}
