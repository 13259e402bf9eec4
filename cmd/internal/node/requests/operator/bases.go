package operator

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/node/replicas/packs"
	"github.com/formthefog/formation/cmd/internal/node/requests/submit"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
)

// NameBase publishes a name for a complete local base. It first imports r.Path, if that is set.
func (o *Service) NameBase(ctx context.Context, r api.BaseRequest) (api.Base, error) {
	if r.Name == "" || len(r.Name) > stmt.MaxBaseName {
		return api.Base{}, api.Problemf(api.ExitUsage, "a base name must have 1 to %d bytes", stmt.MaxBaseName)
	}
	var c cid.Cid
	var err error
	if r.Path != "" {
		if c, err = o.importCAR(ctx, r.Path); err != nil {
			return api.Base{}, err
		}
		if r.CID != "" && r.CID != c.String() {
			return api.Base{}, api.Problemf(api.ExitUsage, "%s contains %s, not %s", r.Path, c, r.CID)
		}
	} else if c, err = cid.Decode(r.CID); err != nil {
		return api.Base{}, api.Problemf(api.ExitUsage, "%q is not a CID: %v", r.CID, err)
	}
	if _, err := o.cfg.Store.Base(ctx, c); err != nil {
		return api.Base{}, packs.StoreProblem(fmt.Errorf("base %s: %w", c, err))
	}
	if ok, err := o.cfg.Store.Complete(ctx, c); err != nil || !ok {
		return api.Base{}, errors.Join(err, api.Problemf(api.ExitNotFound, "base %s is incomplete on this node", c))
	}
	if err := o.cfg.Store.Pin(ctx, c); err != nil {
		return api.Base{}, err
	}
	if err := o.cfg.Store.SetName(r.Name, c, nil); err != nil {
		return api.Base{}, err
	}
	raw, err := stmt.SignBase(o.cfg.Identity.Key, o.cfg.Identity.Network(), stmt.BaseBody{Name: r.Name, CID: c.String()}, 1, uint64(o.cfg.Now().Unix()))
	if err != nil {
		return api.Base{}, err
	}
	if _, err := o.cfg.State.Submit(ctx, raw); err != nil {
		return api.Base{}, submit.Problem(err)
	}
	o.cfg.Reconciler.Rescan(ctx)
	return api.Base{Name: r.Name, CID: c.String(), Publisher: o.cfg.Identity.NodeKey(), Local: true, Trusted: true}, nil
}

func (o *Service) importCAR(ctx context.Context, path string) (cid.Cid, error) {
	f, err := os.Open(path)
	if err != nil {
		return cid.Undef, api.Problemf(api.ExitNotFound, "%v", err)
	}
	defer f.Close()
	c, err := o.cfg.Store.Import(ctx, f)
	if err != nil {
		return cid.Undef, packs.StoreProblem(fmt.Errorf("%s: %w", path, err))
	}
	return c, nil
}
