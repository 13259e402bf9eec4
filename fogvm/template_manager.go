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

	"github.com/formthefog/formation/fogvm/internal/durable"
	"github.com/formthefog/formation/internal/wakeup"
)

const templateInterval = 5 * time.Second

// SetStandbyVMs sets the list of VMs that do not run here but may have to start at short notice. The
// Manager makes templates for them in the background, as it does for the VMs of Sync.
func (m *Manager) SetStandbyVMs(vms []VM) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.expected = slices.Clone(vms)
}

// TemplateFor returns the kind of template that a VM would start from now.
func (m *Manager) TemplateFor(vm VM) (Template, error) {
	q, isQEMU := m.hyp.(*qemuHypervisor)
	if !isQEMU {
		return "", nil
	}
	accel, _ := q.accelerator()
	t, err := q.openTemplate(vm, accel)
	if t == nil {
		return "", err
	}
	return t.of, t.close()
}

// openTemplate opens the best template for a VM, or returns nil. The caller closes it.
func (q *qemuHypervisor) openTemplate(vm VM, accel string) (*template, error) {
	recipes, err := q.templateRecipes(vm, accel)
	if err != nil {
		return nil, err
	}
	return q.templates.openFirst(recipes)
}

// maintainTemplates makes and drops templates until ctx ends, and then drops them all.
func (m *Manager) maintainTemplates(ctx context.Context) {
	q, isQEMU := m.hyp.(*qemuHypervisor)
	if !isQEMU {
		return
	}
	defer q.templates.close()
	isWanted := func(kind string) bool {
		vms, _ := m.startableVMs()
		wanted, _ := q.recipesOfAll(vms) // the next round reports the error
		return slices.ContainsFunc(wanted, func(r templateRecipe) bool { return r.key == kind })
	}
	lastLogged := ""
	for range wakeup.Every(ctx, templateInterval) {
		vms, known := m.startableVMs()
		if !known {
			continue
		}
		wanted, err := q.recipesOfAll(vms)
		if err = errors.Join(err, q.templates.updateTemplates(ctx, wanted, isWanted)); err != nil && err.Error() != lastLogged {
			lastLogged = err.Error()
			m.log.Warn("some VMs will start without a template", "err", err)
		}
	}
}

// startableVMs lists the VMs that may be started here, most urgent first.
func (m *Manager) startableVMs() (vms []VM, known bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	vms = slices.Clone(m.expected)
	for _, id := range slices.Sorted(maps.Keys(m.desired)) {
		vms = append(vms, m.desired[id])
	}
	return slices.DeleteFunc(vms, func(vm VM) bool { return vm.Validate() != nil }), m.desired != nil && !m.draining
}

// recipesOfAll lists the templates for these VMs. Base templates come first, because they serve
// more VMs. The error lists the VMs that were skipped.
func (q *qemuHypervisor) recipesOfAll(vms []VM) ([]templateRecipe, error) {
	accel, _ := q.accelerator()
	by := map[Template][]templateRecipe{}
	var errs []error
	for _, vm := range vms {
		recipes, err := q.templateRecipes(vm, accel)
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
		return 0, 0, errors.New("the kernel does not report the available memory")
	}
	return *info.MemTotalBytes, *info.MemAvailableBytes, nil
}

// templatesInUse finds shims by their sockets, because testing a lock can break a shim's start.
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
		if err := durable.ReadJSON(filepath.Join(dir, specFile), &spec); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("%s: %w", e.Name(), err)
		}
		if spec.Template {
			used[spec.TemplateID] = spec.VM.MemoryBytes
		}
	}
	return used, nil
}
