package deploying

import (
	"context"
	"errors"
	"path/filepath"
	"strings"
	"sync/atomic"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/sites"
	"github.com/formthefog/formation/cmd/internal/owner/app/tasks"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/nodebuild"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/owner/project/deploy"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
)

// ShipRequest is a form ship.
type ShipRequest struct {
	Kind        string   `json:"kind"`   // image, cid or folder
	Source      string   `json:"source"` // for a folder, the Path of one of Sources.Builds; an image may be one of Sources.Images
	Flags       []Flag   `json:"flags"`
	Secrets     []Secret `json:"secrets"`
	BuildOnNode bool     `json:"build_on_node"` // the user's answer to Plan.NeedsBuilder
}

func (s *server) planShip(ctx context.Context, c *client.Client, in ShipRequest) (Plan, error) {
	build, r, err := readShipFlags(in.Flags, in.Secrets)
	if err != nil {
		return Plan{}, err
	}
	if err := s.setSource(ctx, &build, in); err != nil {
		return Plan{}, err
	}
	if err := ship.CheckAllowed(ctx, c, r); err != nil {
		return Plan{}, err
	}
	if err := ship.PrepareBuildOn(ctx, c, &r, &build); err != nil {
		return Plan{}, err
	}
	var p *ship.Plan
	nodes := &builders{Nodes: tasks.Builders{Client: c}, allowed: in.BuildOnNode}
	err = c.WithStore(ctx, func(local *store.Store) (err error) {
		maker := packs.NewPacker(c, local)
		maker.Nodes = nodes
		if r.Draft, err = maker.Draft(ctx, build); err == nil {
			p, err = ship.NewPlan(ctx, c, r)
		}
		return err
	})
	if err != nil {
		return nodes.explain(err)
	}
	ship.WarnPlannedQuota(ctx, c, p)
	app, err := describeShip(ctx, c, p, predictAction(p))
	if err != nil {
		return Plan{}, err
	}
	return s.hold(app.Name, []App{app}, func(ctx context.Context, c *client.Client) error { return applyShip(ctx, c, p) }), nil
}

func (s *server) setSource(ctx context.Context, build *packer.Request, in ShipRequest) error {
	build.Source, build.Env = in.Source, map[string]string{}
	for _, pair := range s.machine.Environ {
		name, value, _ := strings.Cut(pair, "=")
		build.Env[name] = value
	}
	switch in.Kind {
	case "image":
		if !formfile.IsArchiveName(in.Source) {
			return packer.CheckImageName(in.Source)
		}
		found, err := findSources(ctx, s.machine.Folder)
		if err == nil {
			build.Source, err = found.chooseImageFile(in.Source)
		}
		return err
	case "cid":
		if _, err := cid.Decode(in.Source); err != nil {
			return usererr.Errorf(api.ExitUsage, "%.200q is not a whole CID", in.Source).Hint("to list the packs on this machine: {form pack ls}")
		}
		return nil
	case "folder":
		found, err := findSources(ctx, s.machine.Folder)
		if err != nil {
			return err
		}
		source, err := chooseSource(found.Builds, in.Source)
		build.Source = filepath.Join(found.Folder, source.Folder)
		if len(source.Files) > 0 {
			build.File = filepath.Join(found.Folder, source.Files[0])
		}
		return err
	}
	return usererr.Errorf(api.ExitUsage, "%.80q is not image, cid or folder", in.Kind).Hint("reload the page")
}

func predictAction(p *ship.Plan) deploy.Action {
	switch {
	case p.IsNew():
		return deploy.Created
	case p.ChangesSpec() || len(p.Secrets) > 0:
		return deploy.Updated
	}
	return deploy.Unchanged
}

// applyShip does what form ship does after its plan, but never plans again.
func applyShip(ctx context.Context, c *client.Client, p *ship.Plan) error {
	if err := ship.CheckShownPlan(ctx, c, p); err != nil {
		return err
	}
	done, err := ship.ApplyAndServe(ctx, c, p)
	if err != nil {
		return err
	}
	if err := done.Finish(ctx, c, true, false); err != nil {
		return err
	}
	i, err := c.API().Instance(ctx, done.ID)
	if err == nil {
		err = sites.Announce(ctx, c, i)
	}
	if err != nil {
		progress.Warn(ctx, client.KindShip, "could not read the public URLs: %v", err)
	}
	return nil
}

// builders starts a builder only if the user has agreed, because that signs an instance and gives a
// node the source.
type builders struct {
	packer.Nodes
	allowed bool
	refused atomic.Bool
}

func (b *builders) StartBuilder(ctx context.Context, site packer.Site, base cid.Cid) (*nodebuild.Machine, error) {
	if b.allowed {
		return b.Nodes.StartBuilder(ctx, site, base)
	}
	b.refused.Store(true)
	return nil, errors.New("the user has not agreed to a build on a node")
}

// explain turns the error of a planning into a question, if it has failed for lack of that agreement.
func (b *builders) explain(err error) (Plan, error) {
	if b.refused.Load() {
		return Plan{NeedsBuilder: true, Apps: []App{}}, nil
	}
	return Plan{}, err
}
