package vmhost

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/vmlog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/cgroup"
	"github.com/formthefog/formation/fogvm/vmhost/internal/confine"
	"github.com/formthefog/formation/fogvm/vmhost/internal/filecall"
	"github.com/formthefog/formation/fogvm/vmhost/internal/launch"
	"github.com/formthefog/formation/fogvm/vmhost/internal/memfile"
	"github.com/formthefog/formation/fogvm/vmhost/internal/templates"
	"github.com/formthefog/formation/fogvm/vmhost/internal/vmspec"
	"github.com/formthefog/formation/internal/bounded"
	"github.com/formthefog/formation/internal/wakeup"
)

// The VM that makes a template runs an owner's kernel, so a confined process reads from it too. That
// shim needs no keeper: it inherits all its files, and the Manager ends its QEMU.

// templateRole is the value of shimVariable for such a shim.
const templateRole = "template"

// The descriptors of a template's shim. The sockets of a launch.Child follow.
const (
	templateReportFD = 3 + iota // takes bootedReport, then any error
	templateDevicesFD
	templateSocketsFD
)

const bootedReport = "booted\n"

// templateTask is the standard input of a template's shim.
type templateTask struct {
	Spec    vmspec.Spec        `json:"spec"`
	Load    *guestwire.Preload `json:"load,omitempty"`
	Sockets int                `json:"sockets"`
}

// superviseTemplateShim returns when a shim has saved the devices of qemu into t, or has failed. It calls
// onBoot when the guest's agent has answered. name identifies the shim in its arguments.
func (q *qemuHypervisor) superviseTemplateShim(ctx context.Context, name string, task templateTask, qemu launch.Child, t *templates.Template, group *cgroup.Group, onBoot func()) error {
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
	cmd.Dir, cmd.Env, cmd.Stdin = "/", shimEnvironment(templateRole, task.Spec.VM), bytes.NewReader(input)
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
	if problem == bootedReport {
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

func runTemplateShim(ctx context.Context) (err error) {
	report := os.NewFile(templateReportFD, "report")
	defer func() {
		if err != nil {
			fmt.Fprintln(report, strings.ReplaceAll(err.Error(), "\n", "; "))
		}
	}()
	var task templateTask
	if err := json.NewDecoder(os.Stdin).Decode(&task); err != nil {
		return fmt.Errorf("read the template's definition: %w", err)
	}
	if err := confine.Process(task.Spec.UID, task.Spec.GID); err != nil {
		return fmt.Errorf("confine the template's shim: %w", err)
	}
	unknown := make(chan error)
	close(unknown)
	child := launch.Child{Exited: unknown, Signal: func(os.Signal) error { return errors.ErrUnsupported }}
	for i := range task.Sockets {
		child.Sockets = append(child.Sockets, os.NewFile(uintptr(templateSocketsFD+i), "QEMU"))
	}
	m, err := attachQEMU(child, task.Spec, nil, nil, io.Discard)
	if err != nil {
		return err
	}
	console := &bounded.Tail{Max: tailSize}
	go func() { _, _ = io.Copy(console, m.console) }() // ends with QEMU
	if err = m.makeTemplate(ctx, task.Load, report, os.NewFile(templateDevicesFD, "devices")); err == nil {
		return nil
	}
	wakeup.WaitAtMost(time.Second, m.exited) // for its last words
	return fmt.Errorf("%w; the VM printed %q", err, cmp.Or(vmlog.LastLine(console.String(), "level=ERROR"), vmlog.LastLine(m.stderr.String(), "")))
}

// makeTemplate waits for the guest, has it read load unless that is nil, and saves its devices.
func (m *qemuProcess) makeTemplate(ctx context.Context, load *guestwire.Preload, report, devices io.Writer) error {
	hung := time.AfterFunc(firstBootTimeout, m.close)
	agent, err := guestwire.AwaitTemplate(m.agent)
	if !hung.Stop() {
		return fmt.Errorf("%s within %v", endedNoBoot, firstBootTimeout)
	}
	if err == nil {
		err = agent.CheckClock()
	}
	if err == nil && load != nil {
		if _, err = io.WriteString(report, bootedReport); err == nil {
			err = agent.Preload(*load)
		}
	}
	if err != nil {
		return err
	}
	<-m.monitorReady
	if err := m.qmp.Execute(ctx, "stop"); err != nil {
		return err
	}
	return m.saveDevices(ctx, devices)
}
