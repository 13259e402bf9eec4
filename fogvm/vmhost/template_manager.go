package vmhost

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/cgroup"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/templates"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/wakeup"
)

// SetStandbyVMs sets the list of VMs that do not run here but may have to start at short notice. The
// Manager makes templates for them in the background, as it does for the VMs of Sync.
func (m *Manager) SetStandbyVMs(vms []vmspec.VM) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.expected = slices.Clone(vms)
}

// TemplateFor returns the kind of template that a VM would start from now.
func (m *Manager) TemplateFor(vm vmspec.VM) (vmspec.Template, error) {
	q, isQEMU := m.hyp.(*qemuHypervisor)
	if !isQEMU {
		return "", nil
	}
	accel, _ := q.accelerator()
	t, err := q.openTemplate(vm, accel)
	if t == nil {
		return "", err
	}
	return t.Of, t.Close()
}

// openTemplate opens the best template for a VM, or returns nil. The caller closes it.
func (q *qemuHypervisor) openTemplate(vm vmspec.VM, accel string) (*templates.Template, error) {
	recipes, err := q.templateRecipes(vm, accel)
	if err != nil {
		return nil, err
	}
	return q.templates.OpenFirst(recipes)
}

// maintainTemplates makes and drops templates until ctx ends, and then drops them all.
func (m *Manager) maintainTemplates(ctx context.Context) {
	q, isQEMU := m.hyp.(*qemuHypervisor)
	if !isQEMU {
		return
	}
	defer q.templates.Close()
	isWanted := func(kind string) bool {
		vms, _ := m.startableVMs()
		wanted, _ := q.recipesOfAll(vms) // the next round reports the error
		return slices.ContainsFunc(wanted, func(r templates.Recipe) bool { return r.Key == kind })
	}
	lastLogged := ""
	for range wakeup.Every(ctx, templates.UpdateInterval) {
		vms, known := m.startableVMs()
		if !known {
			continue
		}
		wanted, err := q.recipesOfAll(vms)
		if err = errors.Join(err, q.templates.UpdateTemplates(ctx, wanted, isWanted)); err != nil && err.Error() != lastLogged {
			lastLogged = err.Error()
			m.log.Warn("some VMs will start without a template", "err", err)
		}
	}
}

// startableVMs lists the VMs that may be started here, most urgent first.
func (m *Manager) startableVMs() (vms []vmspec.VM, known bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	vms = slices.Clone(m.expected)
	for _, id := range slices.Sorted(maps.Keys(m.desired)) {
		vms = append(vms, m.desired[id])
	}
	return slices.DeleteFunc(vms, func(vm vmspec.VM) bool { return vm.Validate() != nil }), m.desired != nil && !m.draining
}

// recipesOfAll lists the templates for these VMs. Base templates come first, because they serve
// more VMs. The error lists the VMs that were skipped.
func (q *qemuHypervisor) recipesOfAll(vms []vmspec.VM) ([]templates.Recipe, error) {
	accel, _ := q.accelerator()
	by := map[vmspec.Template][]templates.Recipe{}
	var errs []error
	for _, vm := range vms {
		recipes, err := q.templateRecipes(vm, accel)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", vm.ID, err))
		}
		for _, r := range recipes {
			by[r.Of] = append(by[r.Of], r)
		}
	}
	return append(by[vmspec.BaseTemplate], by[vmspec.PackTemplate]...), errors.Join(errs...)
}

func (*qemuHypervisor) HostMemory() (total, available uint64, err error) {
	m, err := cgroup.ReadHostMemory()
	return m.Total, m.Available, err
}

// TemplatesInUse finds shims by their sockets, because testing a lock can break a shim's start.
func (q *qemuHypervisor) TemplatesInUse() (map[string]uint64, error) {
	entries, err := os.ReadDir(q.cfg.Dir)
	if err != nil {
		return nil, err
	}
	used := map[string]uint64{}
	for _, e := range entries {
		dir := filepath.Join(q.cfg.Dir, e.Name())
		if !durable.CanStat(filepath.Join(dir, shimwire.Socket)) {
			continue
		}
		var spec vmspec.Spec
		if err := durable.ReadJSONIfExists(filepath.Join(dir, rundir.SpecFile), &spec); err != nil {
			return nil, fmt.Errorf("%s: %w", e.Name(), err)
		}
		if spec.Template {
			used[spec.TemplateID] = spec.VM.MemoryBytes
		}
	}
	return used, nil
}

// templateRecipes lists the templates that a VM can start from, fastest first.
func (q *qemuHypervisor) templateRecipes(vm vmspec.VM, accel string) ([]templates.Recipe, error) {
	// A VM from a template could not return what it has borrowed, and would save its free memory in a sleep;
	// see vmspec.Spec.HasBalloon.
	if vm.Confidential != nil || vm.BorrowedBytes > 0 || vm.Sleep.After > 0 || q.cfg.Templates == "off" || q.cfg.Templates != "on" && accel != "tcg" {
		return nil, nil
	}
	qemu, err := exec.LookPath(q.cfg.QEMU)
	if err != nil {
		return nil, err
	}
	base := templates.Recipe{Of: vmspec.BaseTemplate, Accel: accel,
		VM: vmspec.VM{ID: "template", VCPU: vm.VCPU, MemoryBytes: vm.MemoryBytes, Kernel: vm.Kernel, Initrd: vm.Initrd}}
	// Guests of one template share pages and kernel addresses, so owners never share a template.
	base.Key, err = vmspec.CacheKey([]string{qemu, q.cfg.GuestBinary, vm.Kernel, vm.Initrd}, accel, vm.VCPU, vm.MemoryBytes, vm.OwnerKey)
	if err != nil {
		return nil, err
	}
	pack := base
	load := guestwire.PreloadFor(vm.Guest, vm.MemoryBytes)
	pack.Of, pack.VM.Lowers, pack.VM.Pack, pack.Load = vmspec.PackTemplate, vm.Lowers, vm.Pack, &load
	pack.VM.VolumeBytes = min(vm.VolumeBytes, vmspec.MinDisk) // only the presence of a placeholder disk matters
	pack.VM.Toolbox = vm.Toolbox
	if pack.Key, err = vmspec.CacheKey(vm.Lowers, base.Key, load, pack.VM.VolumeBytes, vm.Toolbox); err != nil {
		return nil, err
	}
	return []templates.Recipe{pack, base}, nil
}
