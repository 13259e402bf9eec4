package ship

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"

	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/owner/checkout"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/appinfo"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// CheckUploadsStay refuses to give an instance an earlier pack if an older guest would then delete uploads.
func CheckUploadsStay(ctx context.Context, c *client.Client, i api.Instance, pack string) error {
	if pack == appinfo.ServingPack(i) || i.Spec.Labels[plan.VolumesLabel] == "" || i.Spec.Env[appinfo.ProjectVariable]+i.Spec.Labels[plan.MountsLabel] == "" {
		return nil
	}
	nodes, err := c.API().Nodes(ctx)
	at := slices.IndexFunc(nodes, func(n api.Node) bool {
		return !n.Supports(plan.FeatureUploads) && slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Node == n.Key })
	})
	if at < 0 {
		return err
	}
	return c.WithStore(ctx, func(s *store.Store) error {
		lost, err := listLostUploads(ctx, c, s, appinfo.ServingPack(i), pack)
		if err != nil {
			return fmt.Errorf("compare the mounted files of %s with those of the earlier release: %w", i.Name, err)
		} else if len(lost) == 0 {
			return nil
		}
		node := c.NodeName(ctx, nodes[at].Key)
		e := usererr.Errorf(api.ExitFailed, "the older formd of node %s would delete files that later releases of %s have brought: %s; nothing was changed", node, i.Name, appinfo.ListPaths(lost))
		e.Err = client.ErrOutdated
		return e.Hint("to keep them, check out the earlier sources, and run: {form up}").
			Hint("or upgrade formd on %s, and first run: {form restart %s}", node, i.Name)
	})
}

func listSeeds(root *store.Root) []storerun.Seed {
	all := slices.Clone(root.Run.Data.Seeds)
	for _, s := range root.Run.Services {
		all = append(all, s.Run.Data.Seeds...)
	}
	return all
}

// listLostUploads returns the quoted paths of the uploads of one pack that the seeds of the next one lack.
func listLostUploads(ctx context.Context, c *client.Client, s *store.Store, present, next string) (lost []string, err error) {
	if root, err := c.ReadPackRoot(ctx, s, next); err != nil || root == nil || len(listSeeds(root)) == 0 {
		return nil, err
	}
	from, fromLayers, err1 := FetchLayers(ctx, c, s, present)
	to, toLayers, err2 := FetchLayers(ctx, c, s, next)
	if err := cmp.Or(err1, err2); err != nil {
		return nil, err
	}
	seeds := listSeeds(to)
	for _, old := range listSeeds(from) {
		at := slices.IndexFunc(seeds, func(s storerun.Seed) bool { return s.Place == old.Place && !s.Missing })
		if at < 0 || old.Source == "" {
			continue
		}
		shipped := checkout.Shipped{Layers: fromLayers, Path: old.Source}
		notes, err1 := shipped.ReadNotes(ctx)
		isFolder, err2 := shipped.ListPaths(ctx)
		staying, err3 := checkout.Shipped{Layers: toLayers, Path: cmp.Or(seeds[at].Source, old.Source)}.ListPaths(ctx)
		if err := cmp.Or(err1, err2, err3); err != nil {
			return nil, err
		}
		for _, f := range seeds[at].Secrets {
			staying[f.Path] = false
		}
		for _, name := range notes.Uploads {
			if _, stays := staying[string(name)]; !stays && !isFolder[string(name)] {
				lost = append(lost, fmt.Sprintf("%q", path.Join(old.Target, string(name))))
			}
		}
	}
	return lost, nil
}
