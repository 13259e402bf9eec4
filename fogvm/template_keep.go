package fogvm

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/prometheus/procfs"
)

// templateLook is how often a Manager looks which templates it should have.
const templateLook = 5 * time.Second

// Expect names all VMs that do not run here and may have to at short notice. The Manager
// makes templates for them in the background, as it does for the VMs of Sync.
func (m *Manager) Expect(vms []VM) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.expected = slices.Clone(vms)
}

// TemplateFor says what a VM would start from now.
func (m *Manager) TemplateFor(vm VM) (Template, error) {
	q, real := m.hyp.(*qemuHypervisor)
	if !real {
		return "", nil
	}
	accel, _ := q.accel()
	t, err := q.takeTemplate(vm, accel)
	if t == nil {
		return "", err
	}
	return t.of, t.close()
}

// takeTemplate opens the best template for a VM; nil: it boots. The caller closes it.
func (q *qemuHypervisor) takeTemplate(vm VM, accel string) (*template, error) {
	recipes, err := q.recipes(vm, accel)
	if err != nil {
		return nil, err
	}
	return q.templates.take(recipes)
}

// keepTemplates tends the templates until ctx ends, and drops them then.
func (m *Manager) keepTemplates(ctx context.Context) {
	q, real := m.hyp.(*qemuHypervisor)
	if !real {
		return
	}
	defer q.templates.close()
	tick := time.NewTicker(templateLook)
	defer tick.Stop()
	isWanted := func(kind string) bool {
		vms, _ := m.mayStart()
		wanted, _ := q.recipesOfAll(vms) // the next look tells of the error
		return slices.ContainsFunc(wanted, func(r recipe) bool { return r.kind == kind })
	}
	told := ""
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		vms, known := m.mayStart()
		if !known {
			continue
		}
		wanted, err := q.recipesOfAll(vms)
		if err = errors.Join(err, q.templates.tend(ctx, wanted, isWanted)); err != nil && err.Error() != told {
			told = err.Error()
			m.log.Warn("some machines will start without a template", "error", err)
		}
	}
}

// mayStart lists the VMs that may be started here, the most urgent first.
func (m *Manager) mayStart() (vms []VM, known bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	vms = slices.Clone(m.expected)
	for _, id := range slices.Sorted(maps.Keys(m.desired)) {
		vms = append(vms, m.desired[id])
	}
	return slices.DeleteFunc(vms, func(vm VM) bool { return vm.Validate() != nil }), m.desired != nil && !m.draining
}

// recipesOfAll lists the templates of these VMs. Those of bases come first, as they serve
// more machines. The error is of the VMs that are left out.
func (q *qemuHypervisor) recipesOfAll(vms []VM) ([]recipe, error) {
	accel, _ := q.accel()
	by := map[Template][]recipe{}
	var errs []error
	for _, vm := range vms {
		recipes, err := q.recipes(vm, accel)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", vm.ID, err))
		}
		for _, r := range recipes {
			by[r.of] = append(by[r.of], r)
		}
	}
	return append(by[BaseTemplate], by[PackTemplate]...), errors.Join(errs...)
}

func (*qemuHypervisor) hostMemory() (total, available uint64, err error) {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return 0, 0, err
	}
	info, err := proc.Meminfo()
	if err != nil {
		return 0, 0, err
	}
	if info.MemTotalBytes == nil || info.MemAvailableBytes == nil {
		return 0, 0, errors.New("the kernel does not say how much memory is available")
	}
	return *info.MemTotalBytes, *info.MemAvailableBytes, nil
}

// templatesInUse goes by the shims' sockets: a look at its lock could hinder a shim's start.
func (q *qemuHypervisor) templatesInUse() (map[string]uint64, error) {
	entries, err := os.ReadDir(q.cfg.Dir)
	if err != nil {
		return nil, err
	}
	used := map[string]uint64{}
	for _, e := range entries {
		dir := filepath.Join(q.cfg.Dir, e.Name())
		if !isFile(filepath.Join(dir, shimSocket)) {
			continue
		}
		var spec shimSpec
		if err := readJSONFile(filepath.Join(dir, specFile), &spec); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("%s: %w", e.Name(), err)
		}
		if spec.Template {
			used[spec.TemplateID] = spec.VM.MemoryBytes
		}
	}
	return used, nil
}
