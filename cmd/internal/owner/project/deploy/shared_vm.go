package deploy

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// A plan treats the services of a compose.SharedVM as one service. Its results name each of them.

// listServices returns the services that an instance runs.
func (i projectInstance) listServices() []names.Service {
	if shared := names.Services(i.Name, i.Env); len(shared) > 0 {
		return shared
	}
	return []names.Service{{Name: i.service, Instance: i.Name}}
}

// listNames returns the names that form rm needs to delete an instance.
func (i projectInstance) listNames() []string {
	return lists.Map(i.listServices(), func(s names.Service) string { return s.Instance })
}

// isDeclared reports whether the file has a service that an instance runs, or is named after.
func (i projectInstance) isDeclared(p *compose.Project) bool {
	return slices.Contains(p.DeclaredInstances, i.Name) ||
		slices.ContainsFunc(i.listServices(), func(s names.Service) bool { return slices.Contains(p.DeclaredInstances, s.Instance) })
}

// listMembers returns the services of the file that s stands for.
func (s *service) listMembers() []*compose.Service {
	if vm := s.SharedVM(); vm != nil {
		return vm.Members
	}
	return []*compose.Service{s.Service}
}

// splitChange returns a change of s for each service that s stands for.
func (s *service) splitChange(c Change) (all []Change) {
	for _, m := range s.listMembers() {
		one := c
		one.Service, one.Name = m.Name, m.Instance
		existed := s.old.ID != "" && slices.ContainsFunc(s.old.listServices(), func(o names.Service) bool { return o.Instance == m.Instance })
		moved := slices.ContainsFunc(s.former, func(i projectInstance) bool { return i.Name == m.Instance })
		switch {
		case s.SharedVM() == nil || c.Done == Skipped:
		case m.Replicas == 0 && (existed || moved):
			one.Done = Stopped
		case m.Replicas == 0, m.HasCompleted:
			one.Done = Skipped
		case moved:
			one.Done = Updated
		case !existed:
			one.Done = Created
		}
		all = append(all, one)
	}
	return all
}

func sortChanges(list []Change) {
	slices.SortStableFunc(list, func(a, b Change) int { return cmp.Compare(a.Service, b.Service) })
}

// matchFormerInstances finds the instances that the members of s have had on their own.
func (d *Plan) matchFormerInstances(s *service, mine []appspec.Spec) error {
	for _, m := range s.listMembers() {
		for _, spec := range mine {
			at := slices.IndexFunc(d.present, func(i projectInstance) bool { return i.ID == spec.ID })
			switch {
			case spec.Name != m.Instance || spec.Name == s.Instance:
			case at < 0:
				return d.foreignInstanceError(spec.Name)
			case d.present[at].withoutFiles().hasData(): // its pack could not be read, or does not tell
				return usererr.Errorf(api.ExitFailed, "%s must join the VM of %s, but has data of its own; nothing was changed", spec.Name, s.Instance).
					Hint("save that data with {form cp}, and then delete the instance: {form rm %s}", d.present[at].listNames())
			default:
				s.former = append(s.former, d.present[at])
			}
		}
	}
	return nil
}

func (d *Plan) foreignInstanceError(name string) error {
	return usererr.Errorf(api.ExitUsage, "your instance %s does not belong to the project %s; nothing was changed", name, d.request.Project.DockerName).
		Hint("choose another project name: {form up -p %s2}", d.request.Project.Name)
}

// needsPackOf reports whether a service could miss its data if the plan does not know the pack of i.
func (d *Plan) needsPackOf(i projectInstance) bool {
	return i.hasData() && i.Env[names.ServicesVariable] != "" || slices.ContainsFunc(d.request.Project.Services, func(s *compose.Service) bool {
		return s.Instance == i.Name && (i.Env[keepDiskVariable] != "" || i.Labels[nodelabel.Mounts] != "" || i.hasData() && s.RunsIn != "")
	})
}

// combineMembers makes the release of a shared VM. It returns no release with a refusal.
func (d *Plan) combineMembers(ctx context.Context, s *service) (*compose.Release, *image.Image, []compose.Finding, error) {
	if s.old.Env[keepDiskVariable] != "" {
		i, err := d.client.API().Instance(ctx, s.id)
		if err != nil {
			return nil, nil, nil, err
		}
		if !hasCarriedOver(i) {
			return nil, nil, []compose.Finding{s.Finding(compose.Refusal, "volumes", fmt.Sprintf(
				"%s has written to its mounts under an earlier version of form; run form up once without the services that share them, and then with those",
				s.Instance))}, nil
		}
	}
	var parts []compose.Part
	var findings []compose.Finding
	for _, m := range s.listMembers() {
		if m.Replicas == 0 {
			continue
		}
		r, img, refusals, err := d.makeRelease(ctx, &service{Service: m})
		if r == nil {
			return nil, nil, refusals, err
		}
		parts = append(parts, compose.Part{Release: r, Layers: img.Layers})
		if at := slices.IndexFunc(s.former, func(i projectInstance) bool { return i.Name == m.Instance }); at >= 0 && len(reach.PublicPorts(&s.former[at].Spec)) > 0 {
			findings = append(findings, m.Finding(compose.Warning, "ports", "its public address changes, because it joins the instance "+s.Instance))
		}
	}
	r, img, err := s.Combine(parts)
	if err != nil {
		return nil, nil, []compose.Finding{s.listMembers()[0].Refuse(err)}, nil
	}
	r.Findings = append(r.Findings, findings...)
	return r, img, nil, nil
}

// listSecretFiles returns the instance's names for the secret files of a pack.
func listSecretFiles(root *rootnode.Root) []string {
	all := root.Run.SecretNames()
	for _, s := range root.Run.Services {
		for _, name := range s.Run.SecretNames() {
			if !root.IsNamedAfter(s.Name) {
				name = storerun.ServiceSecret(s.Name, name)
			}
			all = append(all, name)
		}
	}
	return all
}

// awaitMembers follows the wait for a shared VM, which may be ready while a service is not.
func (d *Plan) awaitMembers(ctx context.Context, s *service) error {
	if s.SharedVM() == nil || d.request.NoWait {
		return nil
	}
	i, err := d.client.API().Instance(ctx, s.id)
	if err != nil || i.Reason == "" && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Reason != "" }) {
		return err
	}
	if _, hasDeadline := ctx.Deadline(); !hasDeadline {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, s.readyTimeout())
		defer cancel()
	}
	for _, m := range s.plan.Root.Run.Services {
		if err := await.Service(ctx, d.client, appinfo.AsService(i, m.Name)); err != nil {
			return err
		}
	}
	return nil
}

// deleteFormerInstances frees the names of the services that now run in the VM of s.
func (d *Plan) deleteFormerInstances(ctx context.Context, s *service) error {
	if len(s.former) == 0 {
		return nil
	}
	if err := d.runTransfers(ctx, s, true); err != nil {
		return err
	}
	return removeReplaced(ctx, d.client, s.former)
}
