package checkpoints

import (
	"cmp"
	"context"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// EarlierPackChange returns the change to a spec that restores an earlier pack with its settings.
// Settings that the owner made outside the pack stay.
func EarlierPackChange(ctx context.Context, c *client.Client, s *store.Store, i api.Instance, pack string, root *rootnode.Root) (func(*appspec.Spec), error) {
	voters, err := hosting.ChooseVoters(ctx, c, hosting.Voters{}, root.Run.Partition, hosting.PlacementOf(i))
	if err = cmp.Or(err, RefuseOpenedPort(ctx, c, i, pack)); err != nil {
		return nil, err
	}
	replicas := ReplicasWithEarlierPack(ctx, c, s, i, root)
	return func(s *appspec.Spec) {
		edit.SetSpecPack(s, cid.MustParse(pack), root)
		s.Replicas, s.Voters = replicas, voters
	}, ctx.Err()
}

// ReplicasWithEarlierPack returns the number of replicas that root asks for. If the present number differs from
// the present pack's, the owner chose it, and it stays. So does a single replica with data.
func ReplicasWithEarlierPack(ctx context.Context, c *client.Client, s *store.Store, i api.Instance, root *rootnode.Root) int {
	splitsData := i.Desired.Replicas == 1 && slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return appinfo.KeepsData(i, r) || appinfo.MayHaveData(r) })
	if now := c.FindRoot(ctx, s, i.Pack); root.Run.Replicas > 0 && now != nil && now.Run.Replicas == i.Desired.Replicas && !splitsData {
		return root.Run.Replicas
	}
	return i.Desired.Replicas
}

// OpensPort reports whether next makes a port public that present has, but keeps private. Whether the whole
// instance is private does not count, because no release changes that.
func OpensPort(present, next appspec.Spec) bool {
	return slices.ContainsFunc(reach.MarkedPorts(&next), func(p reach.Port) bool {
		p.Public = false
		return slices.Contains(present.Expose, p.String()) && !reach.IsMarked(&present, p.Proto, p.Number)
	})
}

// RefuseOpenedPort fails if an earlier pack would publish a port that the release that serves keeps private.
func RefuseOpenedPort(ctx context.Context, c *client.Client, i api.Instance, pack string) error {
	return c.WithStore(ctx, func(s *store.Store) error {
		readPorts := func(pack string) appspec.Spec {
			spec := appspec.Spec{Expose: i.Spec.Expose}
			if root := c.FindRoot(ctx, s, pack); root != nil {
				edit.SetSpecPack(&spec, cid.Undef, root)
			}
			return spec
		}
		if len(i.Spec.Expose) == 0 && appinfo.ServingPack(i) == i.Pack || !OpensPort(readPorts(appinfo.ServingPack(i)), readPorts(pack)) {
			return ctx.Err()
		}
		return usererr.Errorf(api.ExitFailed, "that release of %s has a public port that is private now; nothing was changed", i.Name).
			Hint("to publish it again, first name that release with {form rollback --release}; to list them: {form releases %s}", i.Name).
			Hint("a restore with --volumes-only keeps the port private")
	})
}
