package deploying

import (
	"context"
	"path/filepath"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/tasks"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/owner/project/deploy"
)

// ProjectRequest is a form up or a form down.
type ProjectRequest struct {
	Source      string `json:"source"` // the Path of one of Sources.Projects
	Flags       []Flag `json:"flags"`
	BuildOnNode bool   `json:"build_on_node"` // as in ShipRequest
}

func (s *server) setFiles(ctx context.Context, o *compose.Options, chosen string) error {
	found, err := findSources(ctx, s.machine.Folder)
	if err != nil {
		return err
	}
	source, err := chooseSource(found.Projects, chosen)
	for _, file := range source.Files {
		o.Files = append(o.Files, filepath.Join(found.Folder, file))
	}
	o.Environ = s.machine.Environ
	return err
}

func (s *server) planUp(ctx context.Context, c *client.Client, in ProjectRequest) (Plan, error) {
	o, r, err := readUpFlags(in.Flags)
	if err != nil {
		return Plan{}, err
	}
	if err := s.setFiles(ctx, &o, in.Source); err != nil {
		return Plan{}, err
	}
	if r.Project, err = deploy.Load(ctx, o); err != nil {
		return Plan{}, err
	}
	if err := deploy.ReportLoaded(ctx, r.Project); err != nil {
		return Plan{}, err
	}
	nodes := &builders{Nodes: tasks.Builders{Client: c}, allowed: in.BuildOnNode}
	r.Builders = nodes
	p, err := deploy.PlanUp(ctx, c, r)
	if err != nil {
		return nodes.explain(err)
	}
	p.WarnOrphans(ctx)
	apps, err := describeProject(ctx, c, p)
	if err != nil {
		return Plan{}, err
	}
	return s.hold(r.Project.Name, apps, func(ctx context.Context, c *client.Client) error {
		_, err := p.ApplyShown(ctx, c)
		return err
	}), nil
}

// describeProject returns an App for each service, and for each VM that services share.
func describeProject(ctx context.Context, c *client.Client, p *deploy.Plan) ([]App, error) {
	apps := []App{}
	for _, change := range p.Changes {
		apps = append(apps, describeChange(change, false))
	}
	for _, ship := range p.Ships() {
		at := slices.IndexFunc(apps, func(a App) bool { return a.Name == ship.After.Name })
		if at < 0 {
			at, apps = len(apps), append(apps, App{Action: predictAction(ship)})
		}
		if apps[at].Action == deploy.Unchanged { // form up does not count a new secret file as a change
			apps[at].Action = predictAction(ship)
		}
		var err error
		if apps[at], err = describeShip(ctx, c, ship, apps[at].Action); err != nil {
			return nil, err
		}
	}
	return apps, nil
}

func (s *server) planDown(ctx context.Context, c *client.Client, in ProjectRequest) (Plan, error) {
	o, r, err := readDownFlags(in.Flags)
	if err != nil {
		return Plan{}, err
	}
	if err := s.setFiles(ctx, &o, in.Source); err != nil {
		return Plan{}, err
	}
	if r.Project, _, err = deploy.LoadNames(ctx, o); err != nil {
		return Plan{}, err
	}
	p, err := deploy.PlanDown(ctx, c, r)
	if err != nil {
		return Plan{}, err
	}
	apps := []App{}
	for _, change := range p.Changes {
		apps = append(apps, describeChange(change, p.DeletesData(change.ID)))
	}
	return s.hold(r.Project.Name, apps, func(ctx context.Context, c *client.Client) error {
		if err := p.ApplyShown(ctx, c); err != nil {
			return err
		}
		return p.Wait(ctx)
	}), nil
}
