package shim

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/vmlog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/confine"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/launch"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/internal/bounded"
	"github.com/formthefog/formation/internal/wakeup"
)

// The VM that makes a template runs an owner's kernel, so a confined process reads from it too. That
// shim needs no keeper: it inherits all its files, and the Manager ends its QEMU.

// The descriptors of a template's shim. The sockets of a launch.Child follow.
const (
	templateReportFD = 3 + iota // takes BootedReport, then any error
	templateDevicesFD
	templateSocketsFD
)

func RunForTemplate(ctx context.Context) (err error) {
	report := os.NewFile(templateReportFD, "report")
	defer func() {
		if err != nil {
			fmt.Fprintln(report, strings.ReplaceAll(err.Error(), "\n", "; "))
		}
	}()
	var task keeperwire.TemplateTask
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
		return fmt.Errorf("%s within %v", shimwire.EndedNoBoot, firstBootTimeout)
	}
	if err == nil {
		err = agent.CheckClock()
	}
	if err == nil && load != nil {
		if _, err = io.WriteString(report, keeperwire.BootedReport); err == nil {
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
