package vmhost

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/templates"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// readyAtOnce spares a guest without ports the ten seconds that it must otherwise run to be ready.
var readyAtOnce = &guestwire.Health{Kind: guestwire.HealthCommand, Command: []string{"true"}}

// quickRig is qemuRig for a test that is not about booting. Its VMs start from a template of the
// base that all tests share. In make test-all they boot, as they do on a host with KVM.
func quickRig(t testing.TB) rig {
	r := qemuRig(t)
	if !testtier.All() {
		r.cfg.Templates, r.quick = "on", true
	}
	return r
}

var sharedTemplates sync.Map // by the key of the recipe: func() (*template, error)

// lendTemplate gives a Manager that does not run yet the shared template for vm, and no other.
func lendTemplate(t testing.TB, m *Manager, vm vmspec.VM) {
	t.Helper()
	q := m.hyp.(*qemuHypervisor)
	accel, _ := q.accelerator()
	recipes, err := q.templateRecipes(vm, accel)
	must(t, err)
	base := recipes[slices.IndexFunc(recipes, func(r templates.Recipe) bool { return r.Of == vmspec.BaseTemplate })]
	get, _ := sharedTemplates.LoadOrStore(base.Key, sync.OnceValues(func() (*templates.Template, error) { return q.MakeTemplate(t.Context(), base) }))
	shared, err := get.(func() (*templates.Template, error))()
	must(t, err)
	own, err := shared.Duplicate()
	must(t, err)
	q.templates = templates.NewPool(q.log, noNewTemplates{q})
	q.templates.Put(base, own)
}

type noNewTemplates struct{ templates.Host }

func (noNewTemplates) MakeTemplate(context.Context, templates.Recipe) (*templates.Template, error) {
	return nil, errors.New("this test makes no templates")
}

// killVMs ends the VMs that a test has left in dir, which would slow the next tests down.
func killVMs(t testing.TB, dir string) {
	locks, err := filepath.Glob(filepath.Join(dir, "*", rundir.LockFile))
	must(t, err)
	q := &qemuHypervisor{log: testLogger(t)}
	for _, lock := range locks {
		if run := filepath.Dir(lock); !rundir.IsShimGone(run) {
			must(t, q.newHandle(run, vmspec.Spec{}).stop(context.Background(), true))
		}
	}
}
