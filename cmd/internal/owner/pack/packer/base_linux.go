package packer

import (
	"context"
	"fmt"
	"os"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/fogvm/build/base"
	"github.com/formthefog/formation/store/rootnode"
)

// buildBase runs the base's programs, so another architecture than this machine's needs qemu-user-static.
func (p *Packer) buildBase(ctx context.Context, o BaseRequest, arch string) (id cid.Cid, err error) {
	key, err := p.Key()
	if err != nil {
		return cid.Undef, err
	}
	cache := p.CacheDir
	if err := os.MkdirAll(cache, 0o700); err != nil {
		return cid.Undef, fmt.Errorf("base: %w", err)
	}
	var parent *rootnode.Base
	var parentID cid.Cid
	if o.Confidential {
		if parentID, err = p.EnsureBase(ctx, o.Name); err != nil {
			return cid.Undef, err
		}
		if parent, err = p.Store.Base(ctx, parentID); err != nil {
			return cid.Undef, err
		}
		o.Name = parent.Name + ConfidentialSuffix
	}
	task := progress.Start(ctx, KindBase, "building base "+o.Name)
	defer task.Done()
	options := base.Options{
		Name: o.Name, Suite: o.Suite, Arch: arch, Mirror: o.Mirror, SecurityMirror: o.SecurityMirror,
		WorkDir: cache, Store: p.Store, Key: key, Out: progress.Output(ctx, KindBase),
	}
	if o.Confidential {
		id, _, err = base.BuildConfidential(ctx, options, base.Confidential{Parent: parentID, Source: p.Store, Agent: o.Agent, PartsDir: o.Assembled})
	} else if o.Assembled != "" {
		id, _, err = base.BuildFrom(ctx, options, o.Assembled)
	} else {
		id, _, err = base.Build(ctx, options)
	}
	if err != nil && ctx.Err() != nil {
		return cid.Undef, ctx.Err()
	}
	return id, err
}
