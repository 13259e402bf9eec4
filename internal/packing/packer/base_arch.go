package packer

import (
	"cmp"
	"context"
	"fmt"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
)

// EnsureBase returns the base that FROM names, after fetching whatever the store lacks of it. At a Site,
// the base is for the site's architecture. If the local base of that name is for another one, the swarm's
// base is kept beside it, as NAME-ARCH.
func (p *Packer) EnsureBase(ctx context.Context, from string) (cid.Cid, error) {
	id, err := p.ensureNamedBase(ctx, from)
	if err != nil || p.site == nil {
		return id, err
	}
	has, fits := p.archOfBase(ctx, id)
	if fits {
		return id, nil
	}
	beside := from + "-" + p.arch()
	if id, err := p.Store.Resolve(beside); err == nil && p.EnsurePack(ctx, id) == nil {
		if _, fits := p.archOfBase(ctx, id); fits {
			return id, nil
		}
	}
	id, err = p.fetchBaseAs(ctx, from, beside, func(id cid.Cid) error {
		if arch, fits := p.archOfBase(ctx, id); !fits {
			return fmt.Errorf("the swarm's base of that name is for %s", arch)
		}
		return nil
	})
	if err == nil || ctx.Err() != nil {
		return id, err
	}
	why, _, _ := p.Swarm.Explain(err)
	return cid.Undef, usererr.Errorf(api.ExitNotFound, "base %s is for %s, and the pack needs one for %s: %s", from, has, p.arch(), why).
		Hint("to build for %s instead: --platform linux/%[1]s", has).
		Hint("or make a base on an %s machine, and import it here: {form base build --name %s}", p.arch(), beside)
}

// archOfBase counts a base that cannot be read as fitting, because its next reader has the better error.
func (p *Packer) archOfBase(ctx context.Context, id cid.Cid) (arch string, fits bool) {
	b, err := p.Store.Base(ctx, id)
	if err != nil {
		return "", true
	}
	arch = cmp.Or(b.Arch, DefaultArch)
	return arch, arch == p.arch()
}
