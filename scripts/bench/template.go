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

	"github.com/formthefog/formation/fogvm"
)

func init() {
	register(measurement{
		Figures: []figure{
			{Name: "vm-template-agent-ratio", Unit: "x", Target: 0.3, AtMost: true},
			{Name: "vm-template-ready-ratio", Unit: "x", Target: 0.7, AtMost: true},
			{Name: "vm-template-pack-ratio", Unit: "x", Target: 0.45, AtMost: true},
		},
		Run: benchTemplate,
	})
}

// benchTemplate starts the example in four ways, in turns, each time with a new disk. It times
// each from the wish for it to the agent's hello and to the first answer.
func benchTemplate(ctx context.Context, e *env) (map[string]float64, error) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Minute)
	defer cancel()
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
	before := &startWay{name: "untuned boot", cfg: fogvm.Config{Templates: "off", QEMU: untuned}}
	base := &startWay{name: "base template", cfg: fogvm.Config{Templates: "on"}, known: other, from: fogvm.BaseTemplate}
	pack := &startWay{name: "pack template", cfg: fogvm.Config{Templates: "on"}, known: vm, from: fogvm.PackTemplate}
	ways := []*startWay{before, {name: "boot", cfg: fogvm.Config{Templates: "off"}}, base, pack}
	err = withWays(ctx, e, ways, func() error {
		for round := range 5 {
			vm.ID = fmt.Sprint("bench-", round)
			for _, w := range ways {
				if err := w.start(ctx, vm); err != nil {
					return fmt.Errorf("%s: %w", w.name, err)
				}
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	for _, w := range ways {
		e.logf("vm-template: %s: agent after %.2f s, first answer after %.2f s", w.name, w.agent, w.answer)
	}
	return map[string]float64{
		"vm-template-agent-ratio": median(base.agent) / median(before.agent),
		"vm-template-ready-ratio": median(base.answer) / median(before.answer),
		"vm-template-pack-ratio":  median(pack.answer) / median(before.answer),
	}, nil
}

// startWay is a manager that starts machines in one way, and the seconds that they took.
type startWay struct {
	name  string
	cfg   fogvm.Config
	known fogvm.VM // what it has made templates for
	from  fogvm.Template

	manager       *fogvm.Manager
	agent, answer []float64
}

// withWays calls f while the managers of all ways run and have their templates.
func withWays(ctx context.Context, e *env, ways []*startWay, f func() error) error {
	if len(ways) == 0 {
		return f()
	}
	w := ways[0]
	w.cfg.Dir = filepath.Join(e.Dir, w.name)
	return withManagerOf(ctx, e, w.cfg, func(ctx context.Context, m *fogvm.Manager) error {
		if w.manager = m; w.from != "" {
			if err := awaitTemplates(ctx, m, w.known); err != nil {
				return err
			}
		}
		return withWays(ctx, e, ways[1:], f)
	})
}

func (w *startWay) start(ctx context.Context, vm fogvm.VM) error {
	begin := time.Now()
	s, answer, err := timeFirstAnswer(ctx, w.manager, vm)
	if err != nil {
		return err
	}
	w.agent, w.answer = append(w.agent, s.AgentAt.Sub(begin).Seconds()), append(w.answer, answer.Seconds())
	return errors.Join(startedFrom(s, w.from), endVMs(ctx, w.manager))
}

func startedFrom(s fogvm.Status, want fogvm.Template) error {
	if s.Template != want {
		return fmt.Errorf("%s started from the template %q, not from %q", s.ID, s.Template, want)
	}
	return nil
}

// awaitTemplates has a manager without VMs make the templates of one.
func awaitTemplates(ctx context.Context, m *fogvm.Manager, vm fogvm.VM) error {
	m.Expect([]fogvm.VM{vm})
	if err := m.Sync(ctx, nil); err != nil {
		return err
	}
	return poll(ctx, "the template of the pack", func() (bool, error) {
		from, err := m.TemplateFor(vm)
		return from == fogvm.PackTemplate, err
	})
}

// poll asks until done says yes or fails.
func poll(ctx context.Context, what string, done func() (bool, error)) error {
	for {
		if ok, err := done(); ok || err != nil {
			return err
		}
		if err := pause(ctx, 100*time.Millisecond); err != nil {
			return fmt.Errorf("wait for %s: %w", what, err)
		}
	}
}

// syncAll wants these VMs alone, and waits until cond holds for each.
func syncAll(ctx context.Context, m *fogvm.Manager, vms []fogvm.VM, cond func(fogvm.Status) bool) ([]fogvm.Status, error) {
	if err := m.Sync(ctx, vms); err != nil {
		return nil, err
	}
	for {
		list := slices.DeleteFunc(m.List(), func(s fogvm.Status) bool {
			return !cond(s) || !slices.ContainsFunc(vms, func(vm fogvm.VM) bool { return vm.ID == s.ID })
		})
		if len(list) == len(vms) {
			return list, nil
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %+v", ctx.Err(), m.List())
		case <-m.Changed():
		}
	}
}

// untunedQEMU writes a program that starts QEMU with the kernel arguments and the processor of
// release ca4f58d, which the targets of starts are stated against.
func untunedQEMU(e *env) (string, error) {
	qemu, err := exec.LookPath("qemu-system-x86_64")
	if err != nil {
		return "", err
	}
	dir := filepath.Join(e.Dir, "untuned")
	path := filepath.Join(dir, filepath.Base(qemu))
	script := fmt.Sprintf("#!/bin/bash\nset -- \"${@/ cryptomgr.notests/}\"\nset -- \"${@/ tsc_early_khz=*/}\"\nexec %q \"${@/#max,*/max}\"\n", qemu)
	// QEMU's user is not this program's.
	return path, errors.Join(os.Mkdir(dir, 0o755), os.WriteFile(path, []byte(script), 0o755), os.Chmod(e.Dir, 0o711))
}
