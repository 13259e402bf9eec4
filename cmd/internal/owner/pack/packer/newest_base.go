package packer

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/download"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/fogvm/build/base"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// debian13 is a name that only a user gives a base, because it changes the meaning of FROM debian:13.
const debian13 = "debian:13"

// baseSearch finds the base with the newest kernel. It moves no name, because a Formfile on other files gets another
// disk.
type baseSearch struct {
	*Packer
	names []string // the first is the one to take from the release
	fits  func(*rootnode.Base) bool

	id   cid.Cid
	best *rootnode.Base
}

func (s *baseSearch) consider(ctx context.Context, id cid.Cid) error {
	if err := s.EnsurePack(ctx, id); err != nil {
		return err
	}
	b, err := s.Store.Base(ctx, id)
	if err == nil && s.fits(b) && (s.best == nil || b.HasNewerKernel(s.best)) {
		s.id, s.best = id, b
	}
	return err
}

func (s *baseSearch) searchStore(ctx context.Context) (all error) {
	for _, name := range s.names {
		if id, err := s.Store.Resolve(name); err == nil {
			all = errors.Join(all, s.consider(ctx, id))
		} else if !errors.Is(err, store.ErrNotFound) {
			all = errors.Join(all, err)
		}
	}
	return all
}

func (s *baseSearch) searchSwarm(ctx context.Context) error {
	published, all := s.Swarm.Bases(ctx)
	for _, b := range published {
		if id, err := cid.Decode(b.CID); err == nil && b.Trusted && slices.Contains(s.names, b.Name) {
			all = errors.Join(all, s.consider(ctx, id))
		}
	}
	return all
}

func (s *baseSearch) searchRelease(ctx context.Context) error {
	id, err := s.importReleasedFile(ctx, s.names[0])
	if errors.Is(err, download.ErrMissing) {
		return nil
	} else if err != nil {
		return err
	}
	return s.consider(ctx, id)
}

// findCurrentBase returns the base for what names none: Debian 13, or else DefaultFrom.
func (p *Packer) findCurrentBase(ctx context.Context, isConfidential bool) (cid.Cid, error) {
	if isConfidential { // only that base has a confidential sibling
		return p.EnsureBase(ctx, formfile.DefaultFrom)
	}
	name := formfile.BaseFor(formfile.Debian13, p.arch())
	s := baseSearch{Packer: p, names: []string{name, formfile.BaseFor(debian13, p.arch())}, fits: func(b *rootnode.Base) bool {
		// Version 0381f0be has built Debian 12 under any name.
		return b.Runtime == nil && cmp.Or(b.Arch, DefaultArch) == p.arch() && !strings.Contains(b.Provenance, " bookworm ")
	}}
	err := s.searchStore(ctx)
	if p.site != nil && p.site.Ships {
		if err := s.searchSwarm(ctx); err != nil { // the ship reports a swarm that does not answer
			p.logger().Debug("cannot get the swarm's base of Debian 13", "err", err)
		}
	}
	if s.best == nil {
		err = errors.Join(err, s.searchRelease(ctx))
	}
	if s.best == nil {
		id, olderErr := p.EnsureBase(ctx, formfile.DefaultFrom)
		if err != nil && olderErr == nil {
			progress.Warn(ctx, KindBase, "using the base %s, because that of Debian 13 is not available: %v", formfile.DefaultFrom, err)
		}
		return id, olderErr
	}
	if _, err = p.Store.Resolve(name); errors.Is(err, store.ErrNotFound) {
		err = p.Store.SetName(name, s.id, nil)
	}
	return s.id, err
}

// FindNewerKernel returns the base with the newest kernel on this machine, in the swarm or in the release. It
// returns nil if none is newer than present. A base may come with an error about the places that were left out.
func (p *Packer) FindNewerKernel(ctx context.Context, present *rootnode.Base, isImage bool) (*rootnode.Base, error) {
	s := baseSearch{Packer: p, names: formfile.DebianBases(present.Arch), fits: func(b *rootnode.Base) bool { return b.HasNewerKernel(present) }}
	if present.Runtime != nil { // strangers rebuild such a base from its parent, so it cannot be put together from two
		s.names = lists.Unique([]string{formfile.DefaultFrom + ConfidentialSuffix, present.Name})
		s.fits = func(b *rootnode.Base) bool {
			return b.HasNewerKernel(present) && !base.HasStockFirmware(b) && (isImage || b.Rootfs.SameFiles(present.Rootfs))
		}
		err := errors.Join(s.searchStore(ctx), s.searchRelease(ctx)) // the swarm's publisher may be one of the hosts
		return s.best, err
	}
	err := errors.Join(s.searchStore(ctx), s.searchRelease(ctx), s.searchSwarm(ctx))
	return s.best, err
}

// AdviseOnKernel returns the command that gives FindNewerKernel today's kernel.
func AdviseOnKernel(present *rootnode.Base) advice.Text {
	if parent := base.ParentOf(present); parent != "" {
		return advice.Textf("{form base build --confidential --name %s}", parent)
	}
	return advice.Textf("{form base build --name %s --platform %s}", formfile.Debian13, "linux/"+cmp.Or(present.Arch, DefaultArch))
}
