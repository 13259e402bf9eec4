package verify

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/chain"
	"github.com/formthefog/formation/cmd/internal/protocol/gateway"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/store"
)

// foundPack is a pack or base whose every block has been hashed, or the reason why it is not intact.
type foundPack struct {
	store  *store.Store
	id     cid.Cid
	roots  []store.SignedRoot
	damage error
}

// unavailableError means that neither this machine nor the swarm has the pack.
type unavailableError struct{ error }

func (e *unavailableError) Unwrap() error { return e.error }

func isDamage(err error) bool {
	return errors.Is(err, store.ErrCorrupt) || errors.Is(err, store.ErrIncomplete) || errors.Is(err, store.ErrTooLarge)
}

// withPack gets a pack from a file or a gateway, or without r.From from the user's store or the swarm. id
// may be undefined if r.From is set. It asks a gateway for the packages only if r has a rebuild.
func (v Verifier) withPack(ctx context.Context, r Request, id cid.Cid, f func(foundPack) error) error {
	from := r.From
	if from == "" {
		return v.Store.Use(ctx, func(s *store.Store) error {
			if err := v.ensurePack(ctx, s, id); err != nil {
				return &unavailableError{err}
			}
			return callWithPack(ctx, s, id, s.Verify(ctx, id), f)
		})
	}
	return withScratchStore(func(s *store.Store) error {
		got, err := loadPack(ctx, s, from, r.Rebuild.Source != "") // verifies every block
		if err == nil && id.Defined() && got != id {
			return f(foundPack{damage: fmt.Errorf("%s has another pack, %s", from, got)})
		} else if isDamage(err) {
			err = fmt.Errorf("%s is no intact pack with its base: %w", from, err)
		}
		return callWithPack(ctx, s, got, err, f)
	})
}

// callWithPack calls f unless err, from reading the pack, is something else than damage.
func callWithPack(ctx context.Context, s *store.Store, id cid.Cid, err error, f func(foundPack) error) error {
	p := foundPack{store: s, id: id}
	if err == nil {
		p.roots, err = s.SignedRoots(ctx, id)
	}
	p.damage = err
	if err != nil && !isDamage(err) {
		return err
	}
	return f(p)
}

func (v Verifier) ensurePack(ctx context.Context, s *store.Store, id cid.Cid) error {
	if complete, err := s.Complete(ctx, id); complete || err != nil {
		return err
	}
	c, err := v.Connect(ctx)
	if err != nil {
		return usererr.Errorf(api.ExitNotFound, "this machine does not have %s, and cannot ask a swarm: %w", id, err).
			Hint("name a CAR file or a gateway's URL that has it, with --from")
	}
	return c.FetchPack(ctx, s, id)
}

func withScratchStore(f func(*store.Store) error) (err error) {
	dir, err := os.MkdirTemp("", "form-verify-")
	if err != nil {
		return fmt.Errorf("make a folder for the pack: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	s, err := store.Open(store.Config{Dir: dir})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	return f(s)
}

func loadPack(ctx context.Context, s *store.Store, from string, withPackages bool) (cid.Cid, error) {
	if gateway.IsURL(from) && withPackages {
		return gateway.PullWithPackages(ctx, s, from)
	} else if gateway.IsURL(from) {
		return gateway.Pull(ctx, s, from)
	}
	file, err := openFile(from)
	if err != nil {
		return cid.Undef, err
	}
	defer file.Close()
	defer progress.Start(ctx, KindVerify, "reading "+from).Done()
	return s.Import(ctx, file)
}

// addFiles adds the links about the files, the runtime and, with a source folder, the rebuild.
func (v Verifier) addFiles(ctx context.Context, r *chain.Report, p foundPack, rebuild packer.RebuildRequest) error {
	if p.damage != nil {
		r.Add(chain.KindFiles, chain.Failed, "%v", p.damage)
		return nil
	}
	r.Add(chain.KindFiles, chain.OK, "every block has the hash that the signed root names")
	if err := v.addRuntime(ctx, r, &p); err != nil {
		return err
	}
	if rebuild.Source == "" {
		r.Add(chain.KindSource, chain.Unchecked, "to compare the pack with its source, add --rebuild DIR")
		return nil
	}
	return p.addRebuild(ctx, r, rebuild)
}
