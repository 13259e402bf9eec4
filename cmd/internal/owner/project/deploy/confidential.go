package deploy

import (
	"cmp"
	"context"
	"errors"
	"sync"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/store/run"
)

// All services of a project are confidential, or none. So they all accept each other on the mesh, and a later
// form up needs no flag.

// findModel returns a confidential instance of the project, preferably a protected one, or nil.
func (d *Plan) findModel() (model *appspec.Spec) {
	for _, i := range d.present {
		if i.Grant != nil && (model == nil || model.Grant.Simulated && !i.Grant.Simulated) {
			model = &i.Spec
		}
	}
	return model
}

// chooseConfidential returns a service's run.Settings.Confidential.
func (d *Plan) chooseConfidential(s *service) (string, error) {
	model, wanted := d.findModel(), d.request.Project.Confidential
	if wanted != run.ConfidentialLocked { // a flag does not unlock a file
		wanted = cmp.Or(d.request.Confidential, wanted)
	}
	for _, i := range d.present {
		if !i.IsConfidential() && (wanted != "" || model != nil) {
			return "", usererr.Errorf(api.ExitUsage, "%s is ordinary, and an instance never becomes confidential; nothing was changed", i.Name).
				Hint("start a new project with {form up --confidential -p %s-new}, and copy the files with {form cp}", d.request.Project.Name)
		}
	}
	if wanted != "" || model == nil {
		return wanted, nil
	}
	if root := cmp.Or(d.packs[s.Instance], d.packs[model.Name]); root != nil {
		return root.Run.Confidential, nil
	}
	return "", usererr.Errorf(api.ExitUnreachable, "the pack of %s cannot be read, so nobody can tell whether it is %s; nothing was changed",
		model.Name, run.ConfidentialLocked).
		Hint("add --confidential or --confidential=%s", run.ConfidentialLocked)
}

// setGrant gives a new service the conditions and hosts of the project's other services.
func (d *Plan) setGrant(s *service, w *ship.Request) error {
	w.Grant = d.request.Grant
	model := d.findModel()
	if model == nil || s.old.ID != "" {
		return nil
	}
	w.Conditions = grant.Conditions(model.Grant)
	if w.On == nil && model.AnyHost {
		w.On = client.Hosts{client.AnyHost}
	} else if w.On == nil {
		w.On = ship.HostsOf(model.Operators)
	}
	return d.client.RequireCurrent(*model)
}

// describe returns the Change of a service's instance.
func (s *service) describe(done Action) Change {
	g := s.old.Grant
	if s.plan != nil {
		g = s.plan.After.Grant
	}
	return Change{ID: s.id, Done: done, Confidential: g != nil, Simulated: g != nil && g.Simulated}
}

// spreadKeys stays until the guests of all confidential services have their keys.
func (d *Plan) spreadKeys(ctx context.Context) error {
	errs := make([]error, len(d.services))
	var all sync.WaitGroup
	for n, s := range d.services {
		if s.Replicas > 0 && s.err == nil && s.id != "" {
			all.Go(func() { _, errs[n] = await.SpreadKey(ctx, d.client, s.id, await.DefaultHold) })
		}
	}
	all.Wait()
	return errors.Join(errs...)
}
