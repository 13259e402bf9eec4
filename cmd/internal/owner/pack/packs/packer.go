package packs

import (
	"cmp"
	"context"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

// NewPacker returns a Packer that writes to s, signs with the caller's key, and fetches bases over
// this connection. It cannot build on a node, as that of package tasks can. Use it inside [client.Client.WithStore].
func NewPacker(c *client.Client, s *store.Store) *packer.Packer {
	return &packer.Packer{
		Store: s, CacheDir: CacheDir(c), Key: c.Key, Swarm: baseSource{c, s},
		Mirrors: c.Config().Mirrors, Insecure: c.Config().Insecure, Logger: c.Logger(),
		Release: c.Config().Release, NoLocalBuilder: c.Config().NoLocalBuilder,
	}
}

// CacheDir returns the folder with the caches of builds.
func CacheDir(c *client.Client) string {
	return cmp.Or(c.Config().CacheDir, c.PackStore().Dir+"-cache")
}

type baseSource struct {
	c     *client.Client
	store *store.Store
}

func (b baseSource) Bases(ctx context.Context) ([]api.Base, error) { return Bases(ctx, b.c) }
func (baseSource) Explain(err error) (string, []advice.Text, int)  { return client.Explain(err) }

func (b baseSource) FetchPack(ctx context.Context, id cid.Cid) error {
	return b.c.FetchPack(ctx, b.store, id)
}

func (b baseSource) OwnBases(ctx context.Context, name string) (ids []cid.Cid, err error) {
	key, err := b.c.Key()
	if err != nil {
		return nil, err
	}
	au, err := b.c.LoadAuthorFor(ctx)
	if err != nil {
		return nil, err
	}
	for _, spec := range au.Instances() {
		root := b.c.FindRoot(ctx, b.store, spec.Pack)
		// A delegate or a stranger must not choose the base of the owner's other instances. The owner
		// also signs their packs again, for a commit or for flags.
		if root == nil || slices.Contains(ids, root.Base) || !slices.Contains([]stmt.Key{au.Owner(), stmt.KeyOf(key)}, stmt.Key(root.Author)) ||
			root.Parent != nil || packer.Label(root.Run, packer.FlagsLabel) != "" {
			continue
		}
		_, base, err := b.c.ReadRoot(ctx, b.store, root.Base, cid.MustParse(spec.Pack))
		if err != nil {
			return ids, err
		} else if base != nil && base.Name == name {
			ids = append(ids, root.Base)
		}
	}
	return ids, ctx.Err()
}

// Bases lists the published bases. A base is Trusted if the ticket, Config.Publishers, more or a
// local formd names its publisher.
func Bases(ctx context.Context, c *client.Client, more ...string) ([]api.Base, error) {
	var trusted []stmt.Key
	if t := c.Ticket(); t != nil {
		trusted = slices.Clone(t.BasePublishers)
		if !t.Root.IsZero() {
			trusted = append(trusted, t.Root)
		}
	}
	for _, text := range slices.Concat(c.Config().Publishers, more) {
		key, err := stmt.ParseKey(text)
		if err != nil {
			return nil, usererr.Errorf(api.ExitUsage, "publisher: %w", err)
		}
		trusted = append(trusted, key)
	}
	all, err := c.API().Bases(ctx)
	for n, b := range all {
		all[n].Trusted = c.IsLocal() && b.Trusted || slices.Contains(trusted, b.Publisher)
	}
	return all, err
}
