package fogvm

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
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
	qemu, err := launchQEMU("", spec, nil, t, false)
	if err != nil {
		return err
	}
	if err := errors.Join(unconfined, group.addProcess(qemu.pid)); err != nil {
		q.log.Debug("a template is made outside its cgroup", "err", err) // each keeper warns about the same problem
	}
	// The VM boots at normal priority, because a kernel that is short of CPU miscalibrates its timers.
	err = q.superviseTemplateShim(ctx, name, templateTask{Spec: spec, Load: r.load}, qemu, t, group, func() {
		if err := errors.Join(group.lowerCPUWeight(), unix.Setpriority(unix.PRIO_PGRP, qemu.pid, templateNice)); err != nil {
			q.log.Debug("a template is made at the usual priority", "err", err)
		}
	})
	if killErr := qemu.signal(os.Kill); killErr != nil {
		return errors.Join(err, killErr)
	}
	<-qemu.exited
	return err
}
