package deploy

import (
	"context"
	"errors"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/appspec"
	storerun "github.com/formthefog/formation/store/run"
)

// Data cannot move to another instance, so a renamed service with data keeps its instance, whose ship changes the name.
// A plan that finds such a service starts again, and then treats the instance as if it had the new name already.

// errRenamed ends a plan that has added to Plan.newNames.
var errRenamed = errors.New("a service was renamed")

// findRenamedByVolumes returns errRenamed if new services of p mount the data of services that have left the file.
func (d *Plan) findRenamedByVolumes(ctx context.Context, p *compose.Project) (err error) {
	renamed := p.FindRenamed(d.listServingPacks())
	for _, i := range d.present {
		if s := renamed[i.Name]; s != nil && d.isNewService(s) {
			if err = d.addRename(ctx, i, s); !errors.Is(err, errRenamed) {
				return err
			}
		}
	}
	return err
}

// findRenamedByProgram returns errRenamed if a service that origins.go takes for renamed has files or volumes. Its former
// volumes stay whole if it mounts others now. If the file mounts one of them elsewhere, CompareVolumes refuses that.
func (d *Plan) findRenamedByProgram(ctx context.Context, o origin) error {
	pack := d.serving[o.from.Name].root
	isSingle := pack != nil && o.from.hasFiles() && len(pack.Run.Services) == 0
	if !isSingle || d.request.Project.MountsDataOf(pack.Run) || !o.member.CanTakeInstance() || !d.isNewService(o.member) {
		return nil
	}
	return d.addRename(ctx, o.from, o.member)
}

func (d *Plan) isNewService(s *compose.Service) bool {
	return !slices.ContainsFunc(d.present, func(i projectInstance) bool { return i.Name == s.Instance || ship.RunsService(i.Spec, s.Instance) })
}

func (d *Plan) addRename(ctx context.Context, i projectInstance, s *compose.Service) error {
	if err := d.client.RequireOwnersKey("new name of " + i.Name); err != nil { // the scopes of a limited key are names
		return err
	}
	d.newNames[i.ID] = s.Name
	progress.Note(ctx, ship.KindInherited, "%s takes the place of the service %s, and keeps its data: the instance %s becomes %s",
		s.Name, i.service, i.Name, s.Instance)
	return errRenamed
}

// applyNewNames returns the owner's instances with the names that the plan gives them.
func (d *Plan) applyNewNames(mine []appspec.Spec) []appspec.Spec {
	mine = slices.Clone(mine)
	for n, spec := range mine {
		if service, ok := d.newNames[spec.ID]; ok {
			p := d.request.Project
			mine[n].Name = storerun.ServiceInstance(p.Name, service)
			mine[n].Env = client.Edits{Set: map[string]string{appinfo.ProjectVariable: p.DockerName, appinfo.ServiceVariable: service}}.ApplyTo(spec.Env)
		}
	}
	return mine
}
