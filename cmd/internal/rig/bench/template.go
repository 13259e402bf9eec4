package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// benchTemplate starts the example in four modes in turn, each time with a new disk. It measures
// the time from the request to the agent's hello and to the first answer.
func benchTemplate(ctx context.Context, e *env) (map[string]float64, error) {
	vm, err := exampleVM(ctx, e)
	if err != nil {
		return nil, err
	}
	untuned, err := untunedQEMU(e)
	if err != nil {
		return nil, err
	}
	other := vm // another pack on the same base
	other.Lowers = vm.Lowers[len(vm.Lowers)-1:]
	before := &startMode{name: "untuned boot", cfg: vmhost.Config{Templates: "off", QEMU: untuned}}
	base := &startMode{name: "base template", cfg: vmhost.Config{Templates: "on"}, known: other, from: vmspec.BaseTemplate}
	pack := &startMode{name: "pack template", cfg: vmhost.Config{Templates: "on"}, known: vm, from: vmspec.PackTemplate}
	modes := []*startMode{before, {name: "boot", cfg: vmhost.Config{Templates: "off"}}, base, pack}
	err = withModes(ctx, e, modes, func() error {
		for round := range 5 {
			vm.ID = fmt.Sprint("bench-", round)
			for _, w := range modes {
				if err := w.timeStart(ctx, vm); err != nil {
					return fmt.Errorf("%s: %w", w.name, err)
				}
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	for _, w := range modes {
		e.logf("vm-template: %s: agent after %.2f s, first answer after %.2f s", w.name, w.agent, w.answer)
	}
	return map[string]float64{
		"vm-template-agent-ratio": median(base.agent) / median(before.agent),
		"vm-template-ready-ratio": median(base.answer) / median(before.answer),
		"vm-template-pack-ratio":  median(pack.answer) / median(before.answer),
	}, nil
}

// startMode is a manager that starts VMs in one way, with the start times in seconds.
type startMode struct {
	name  string
	cfg   vmhost.Config
	known vmspec.VM // the VM for which templates are prepared
	from  vmspec.Template

	manager       *vmhost.Manager
	agent, answer []float64
}

// withModes calls f while the managers of all modes run and have their templates.
func withModes(ctx context.Context, e *env, modes []*startMode, f func() error) error {
	if len(modes) == 0 {
		return f()
	}
	w := modes[0]
	w.cfg.Dir = filepath.Join(e.Dir, w.name)
	return withManagerOf(ctx, e, w.cfg, func(ctx context.Context, m *vmhost.Manager) error {
		if w.manager = m; w.from != "" {
			if err := awaitTemplates(ctx, m, w.known); err != nil {
				return err
			}
		}
		return withModes(ctx, e, modes[1:], f)
	})
}

func (w *startMode) timeStart(ctx context.Context, vm vmspec.VM) error {
	begin := time.Now()
	s, answer, err := timeFirstAnswer(ctx, w.manager, vm)
	if err != nil {
		return err
	}
	w.agent, w.answer = append(w.agent, s.AgentAt.Sub(begin).Seconds()), append(w.answer, answer.Seconds())
	return errors.Join(startedFrom(s, w.from), endVMs(ctx, w.manager))
}

func startedFrom(s vmspec.Status, want vmspec.Template) error {
	if s.Template != want {
		return fmt.Errorf("%s started from the template %q, not from %q", s.ID, s.Template, want)
	}
	return nil
}

// awaitTemplates has a manager without VMs create the templates for vm.
func awaitTemplates(ctx context.Context, m *vmhost.Manager, vm vmspec.VM) error {
	m.SetStandbyVMs([]vmspec.VM{vm})
	if err := m.Sync(ctx, nil); err != nil {
		return err
	}
	return pollUntil(ctx, "the template of the pack", func() (bool, error) {
		from, err := m.TemplateFor(vm)
		return from == vmspec.PackTemplate, err
	})
}

// pollUntil calls done until it returns true or an error.
func pollUntil(ctx context.Context, what string, done func() (bool, error)) error {
	for {
		if ok, err := done(); ok || err != nil {
			return err
		}
		if err := sleepContext(ctx, 100*time.Millisecond); err != nil {
			return fmt.Errorf("wait for %s: %w", what, err)
		}
	}
}

// syncAll makes vms the only VMs, and waits until cond is true for each.
func syncAll(ctx context.Context, m *vmhost.Manager, vms []vmspec.VM, cond func(vmspec.Status) bool) (found []vmspec.Status, err error) {
	_, err = syncUntil(ctx, m, vms, func(list []vmspec.Status) bool {
		found = slices.DeleteFunc(list, func(s vmspec.Status) bool {
			return !cond(s) || !slices.ContainsFunc(vms, func(vm vmspec.VM) bool { return vm.ID == s.ID })
		})
		return len(found) == len(vms)
	})
	return found, err
}

// untunedQEMU writes a wrapper that starts QEMU with the kernel arguments and processor model of
// release ca4f58d. The targets for start times are relative to that release.
func untunedQEMU(e *env) (string, error) {
	qemu, err := exec.LookPath("qemu-system-x86_64")
	if err != nil {
		return "", err
	}
	dir := filepath.Join(e.Dir, "untuned")
	path := filepath.Join(dir, filepath.Base(qemu))
	script := fmt.Sprintf("#!/bin/bash\nset -- \"${@/ cryptomgr.notests/}\"\nset -- \"${@/ tsc_early_khz=*/}\"\nexec %q \"${@/#max,*/max}\"\n", qemu)
	// QEMU runs as another user.
	return path, errors.Join(os.Mkdir(dir, 0o755), os.WriteFile(path, []byte(script), 0o755), os.Chmod(e.Dir, 0o711))
}
