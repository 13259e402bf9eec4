package publish

import (
	"context"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

// KindPackName is the kind of events that say which pack a name stands for.
const KindPackName progress.Kind = "pack-name"

// ChooseReleased returns the one of several packs that is the current release of the instance with their name.
// If none is, it returns a hint instead. It fails if it cannot find such an instance.
func ChooseReleased(ctx context.Context, c *client.Client, packs *packer.NameError) (id cid.Cid, hint advice.Text, err error) {
	i, err := c.FindNamed(ctx, packs.Name)
	if err != nil {
		return cid.Undef, nil, err
	}
	at := slices.IndexFunc(packs.Matches, func(id cid.Cid) bool { return id.String() == i.Pack })
	switch {
	case at < 0:
		return cid.Undef, advice.Textf("the instance %s runs none of them; to fetch its pack: {form pack pull %s}", i.Name, i.Pack), nil
	case appinfo.ServingPack(i) != i.Pack:
		return cid.Undef, advice.Textf("nodes have undone the release %s of the instance %s; see {form status %s}", i.Pack, i.Name, i.Name), nil
	}
	progress.Note(ctx, KindPackName, "%d packs are named %s; taking %s, the current release of that instance", len(packs.Matches), packs.Name, i.Pack)
	return packs.Matches[at], nil, nil
}

// RefuseEarlierRelease fails if the only local pack with this name is one that the instance of that name has left behind.
func RefuseEarlierRelease(ctx context.Context, c *client.Client, name string, pack cid.Cid) error {
	if name == pack.String() || !stmt.IsLabel(name) {
		return nil
	}
	i, err := c.FindNamed(ctx, name)
	if client.ExitCode(err) == api.ExitNotFound {
		return nil
	} else if err != nil {
		return err
	}
	if i.Name != name || !c.IsOwn(i.Owner) || i.Pack == pack.String() {
		return nil
	}
	releases, err := edit.ListReleases(ctx, c, i)
	if slices.ContainsFunc(releases, func(r edit.ReleaseRecord) bool { return r.Pack == pack.String() }) {
		return usererr.Errorf(api.ExitUsage, "the pack %s on this machine is an earlier release of that instance; nothing was published", name).
			Hint("to publish the current one: {form pack publish %s}", i.Pack).Hint("or the earlier one: {form pack publish %s}", pack)
	}
	return err
}

// Find returns the caller's published pack that word names: by its CID, its name, or the start of a local
// pack's CID.
func Find(ctx context.Context, c *client.Client, s *store.Store, word string) (cid.Cid, error) {
	if id, err := cid.Decode(word); err == nil {
		return id, nil
	}
	list, err := List(ctx, c)
	if err != nil {
		return cid.Undef, err
	}
	switch list = slices.DeleteFunc(list, func(p Publication) bool { return p.Name != word }); len(list) {
	case 0:
		if id, err := packer.Resolve(ctx, s, word); err == nil {
			return id, nil
		}
		return cid.Undef, usererr.Errorf(api.ExitNotFound, "you have published no pack named %q", word).Hint(listPublished)
	case 1:
		progress.Note(ctx, KindPackName, "the published pack named %s is %s", word, list[0].Pack)
		return cid.Decode(list[0].Pack)
	}
	e := usererr.Errorf(api.ExitUsage, "you have published %d packs named %s:", len(list), word).Hint("use the CID")
	for _, p := range list {
		e.Text += "\n  " + p.Pack
	}
	return cid.Undef, e
}

// addLocalNames names publications by the packs in the store. The connected node may lack them.
func addLocalNames(ctx context.Context, c *client.Client, list []Publication) error {
	if c.PackStore() == nil || !slices.ContainsFunc(list, func(p Publication) bool { return p.Name == "" }) {
		return nil
	}
	return c.WithStore(ctx, func(s *store.Store) error {
		local, err := s.List(ctx)
		for _, info := range local {
			if at := slices.IndexFunc(list, func(p Publication) bool { return p.Pack == info.CID.String() }); at >= 0 {
				list[at].Name = info.Name
			}
		}
		return err
	})
}
