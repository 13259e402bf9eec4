package vmhost

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/cgroup"
	"github.com/formthefog/formation/fogvm/vmhost/internal/filecall"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/launch"
	"github.com/formthefog/formation/fogvm/vmhost/internal/memfile"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/templates"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

const (
	templateTimeout = 10 * time.Minute
	// templateNice gives the template's VM a tenth of a guest's CPU time while it reads a pack.
	templateNice = 10
)

// MakeTemplate boots a VM without a writable disk until it waits, and saves it.
func (q *qemuHypervisor) MakeTemplate(ctx context.Context, r templates.Recipe) (*templates.Template, error) {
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
	t := &templates.Template{ID: rand.Text(), Of: r.Of, Memory: memory, Devices: devices}
	if err = memory.Truncate(int64(r.VM.MemoryBytes)); err == nil {
		err = q.fillTemplate(ctx, r, t)
	}
	if err == nil {
		err = errors.Join(memfile.Seal(memory), memfile.Seal(devices))
	}
	if err != nil {
		return nil, errors.Join(err, t.Close())
	}
	return t, nil
}

func sealableFile() (*os.File, error) { return memfile.New("template", unix.MFD_ALLOW_SEALING) }

// fillTemplate runs a VM with t as its memory. The VM mounts an owner's layers, so it is confined
// like a guest, with its own user and cgroup. It has no network.
func (q *qemuHypervisor) fillTemplate(ctx context.Context, r templates.Recipe, t *templates.Template) (err error) {
	spec := vmspec.Spec{VM: r.VM, Accel: r.Accel, CounterKHz: q.counterKHz, FixedAddresses: wantsFixedAddresses()}
	cache := filepath.Join(q.cfg.Dir, rundir.CacheDir)
	if spec.QEMU, err = exec.LookPath(q.cfg.QEMU); err != nil {
		return err
	}
	if spec.Initramfs, err = launch.EnsureInitramfs(cache, q.cfg.GuestBinary, r.VM.Initrd); err != nil {
		return err
	}
	name := filepath.Join(cache, t.ID)
	if spec.UID, spec.GID, err = q.qemuCredentials(name); err != nil {
		return err
	}
	group, unconfined := cgroup.New(cgroup.Root, cgroup.Name(name), r.VM)
	defer func() { err = errors.Join(err, group.Remove()) }()
	qemu, err := launch.QEMU("", spec, nil, t, false)
	if err != nil {
		return err
	}
	if err := errors.Join(unconfined, group.AddProcess(qemu.PID)); err != nil {
		q.log.Debug("a template is made outside its cgroup", "err", err) // each keeper warns about the same problem
	}
	// The VM boots at normal priority, because a kernel that is short of CPU miscalibrates its timers.
	err = q.superviseTemplateShim(ctx, name, keeperwire.TemplateTask{Spec: spec, Load: r.Load}, qemu, t, group, func() {
		if err := errors.Join(group.LowerCPUWeight(), unix.Setpriority(unix.PRIO_PGRP, qemu.PID, templateNice)); err != nil {
			q.log.Debug("a template is made at the usual priority", "err", err)
		}
	})
	if killErr := qemu.Signal(os.Kill); killErr != nil {
		return errors.Join(err, killErr)
	}
	<-qemu.Exited
	return err
}

// superviseTemplateShim returns when a shim has saved the devices of qemu into t, or has failed. It calls
// onBoot when the guest's agent has answered. name identifies the shim in its arguments.
func (q *qemuHypervisor) superviseTemplateShim(
	ctx context.Context, name string, task keeperwire.TemplateTask, qemu launch.Child, t *templates.Template, group *cgroup.Group, onBoot func(),
) error {
	task.Sockets = len(qemu.Sockets)
	input, err := json.Marshal(task)
	if err != nil {
		return err
	}
	report, theirReport, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("start the template's shim: %w", err)
	}
	defer report.Close()
	state, err := memfile.Reopen(t.Devices, os.O_RDWR)
	argv := append(slices.Clone(q.cfg.ShimCommand), name)
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Dir, cmd.Env, cmd.Stdin = "/", keeperwire.ShimEnvironment(keeperwire.TemplateRole, task.Spec.VM), bytes.NewReader(input)
	cmd.ExtraFiles, cmd.SysProcAttr = append([]*os.File{theirReport, state}, qemu.Sockets...), &syscall.SysProcAttr{}
	var exited <-chan error
	if err == nil {
		exited, err = launch.StartChild(cmd, task.Spec.UID != 0, nil)
	}
	filecall.CloseFiles(cmd.ExtraFiles)
	if err != nil {
		return fmt.Errorf("start the template's shim: %w", err)
	}
	if err := group.AddProcess(cmd.Process.Pid); err != nil {
		q.log.Debug("a template's shim runs outside its cgroup", "err", err)
	}
	lines := bufio.NewReader(io.LimitReader(report, 4<<10))
	problem, _ := lines.ReadString('\n') // a shim that says nothing still has an exit code
	if problem == keeperwire.BootedReport {
		onBoot()
		problem, _ = lines.ReadString('\n')
	}
	report.Close()
	if err = <-exited; err != nil && problem != "" {
		err = errors.New(guestwire.ClipReason(strings.TrimSpace(problem)))
	}
	if err != nil {
		return errors.Join(err, ctx.Err())
	}
	return nil
}
