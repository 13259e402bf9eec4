package servers

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/download"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
)

// giveDebian13 makes the node store the network's base of Debian 13, so that the base outlives any one node. First the
// founder publishes that of the release, unless the network's is as new.
func (p *AddPlan) giveDebian13(ctx context.Context, node api.Node) error {
	baseName := formfile.BaseFor(formfile.Debian13, p.server.arch())
	published, err := findPublishedBase(ctx, p.swarm, baseName)
	if err != nil || p.settings.Witness {
		return err
	}
	keep := func(base string) error {
		if _, err := cid.Decode(base); err != nil || slices.Contains(node.Holds, base) {
			return nil // there is none, or nothing to do
		}
		return p.server.do(ctx, "base", vars{"source": base, "base": ""}, "storing the base of Debian 13", "store the base")
	}
	founder, err := admin.AsFounder(ctx, p.swarm)
	if founder == nil || p.request.Package != "" { // the release may be another one, or out of reach
		return cmp.Or(err, keep(published))
	}
	file, err := p.laptop.Release.Fetch(ctx, download.Base13.For(p.server.arch()))
	if errors.Is(err, download.ErrMissing) {
		return keep(published)
	} else if err != nil {
		return err
	}
	return p.swarm.WithStore(ctx, func(s *store.Store) error {
		id, released, err := p.importBaseFile(ctx, s, file.Path)
		if err != nil {
			return err
		}
		if present, err := cid.Decode(published); err == nil {
			if _, b, err := p.swarm.ReadRoot(ctx, s, present, present); err != nil || b != nil && !released.HasNewerKernel(b) {
				return cmp.Or(err, keep(published))
			}
		}
		name, err := p.upload(ctx, file, ".car", "the base of Debian 13")
		if err == nil {
			err = p.server.do(ctx, "base", vars{"source": name, "base": baseName}, "storing the base of Debian 13", "store the base")
		}
		if err != nil {
			return err
		}
		return founder.PublishBase(ctx, baseName, id.String())
	})
}
