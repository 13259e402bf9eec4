// Package packs lists the packs of a node, and fetches those that owners send to it.
//
// Guarantees: the operator's terms apply to each pack, and public members cannot fill the disk.
package packs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/replicas/packaccess"
	"github.com/formthefog/formation/cmd/internal/node/replicas/published"
	"github.com/formthefog/formation/cmd/internal/node/replicas/reconcile"
	"github.com/formthefog/formation/cmd/internal/node/replicas/uploads"
	"github.com/formthefog/formation/cmd/internal/node/self/terms"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

// Config has the dependencies of a Service.
type Config struct {
	Store     *store.Store
	Terms     *terms.Terms
	Access    *packaccess.Rules
	Catalogue *published.Catalogue
	Fetch     func(ctx context.Context, pack cid.Cid, from []peer.ID, report func(store.Progress)) error
	Offer     func() uint64 // the bytes of disk that the node offers
}

// Service implements api.Packs with the store.
type Service struct {
	cfg    Config
	ledger *uploads.Ledger
}

// New returns a Service that has counted no upload yet.
func New(c Config) *Service {
	return &Service{c, &uploads.Ledger{Offer: c.Offer, Window: uploadWindow, Now: time.Now}}
}

// List lists the packs and bases in the store.
func (c *Service) List(ctx context.Context) ([]api.Pack, error) {
	list, err := c.cfg.Store.List(ctx)
	if err != nil {
		return nil, err
	}
	out := make([]api.Pack, 0, len(list))
	served := c.cfg.Catalogue.Current(ctx)
	for _, i := range list {
		p := api.Pack{
			CID: i.CID.String(), Kind: i.Kind, Name: i.Name, Size: i.Size, Complete: i.Complete,
			Pinned: i.Pinned, AddedAt: i.Added.UTC(),
		}
		if s, ok := served.Packs[i.CID]; ok {
			p.IPFSRoot, p.Kept, p.PackageRoots = s.Root.String(), s.Kept, served.PackageRoots(i.CID)
		}
		if i.Base.Defined() {
			p.Base = i.Base.String()
		}
		if i.Kind == "pack" && i.Complete {
			root, err := c.cfg.Store.Pack(ctx, i.CID)
			if err != nil {
				return nil, fmt.Errorf("pack %s: %w", i.CID, err)
			}
			p.Image = root.Run.Image
			for _, u := range root.Run.Users {
				p.Users = append(p.Users, u.Name)
			}
		}
		out = append(out, p)
	}
	return out, nil
}

// download fetches a pack, if this node accepts packs of the owner.
func (c *Service) download(ctx context.Context, owner stmt.Key, text string, r api.FetchRequest, progress func(api.FetchProgress)) error {
	id, err := cid.Decode(text)
	if err != nil {
		return api.Problemf(api.ExitUsage, "%q is not a CID: %v", text, err)
	}
	if reason, refused := c.cfg.Terms.Refusals.Refuses(owner, ""); refused {
		return api.Problemf(api.ExitNotAllowed, "this node's operator refuses the instances of %s: %s", owner, cmp.Or(reason, "no reason was given"))
	}
	if !owner.IsZero() && !c.cfg.Terms.AcceptsPacksOf(owner) {
		return api.Problemf(api.ExitNotAllowed, "this node does not accept packs of %s", owner).
			WithHint("the node's operator decides that with --accept; ship to another peer")
	}
	var from []peer.ID
	for _, w := range r.From {
		p, err := peer.Decode(w)
		if err != nil {
			return api.Problemf(api.ExitUsage, "from: %q is not a peer ID", w)
		}
		from = append(from, p)
	}
	var packages cid.Cid
	if r.Packages != "" {
		if packages, err = cid.Decode(r.Packages); err != nil {
			return api.Problemf(api.ExitUsage, "packages: %.80q is not a CID", r.Packages)
		}
	}
	report := func(s store.Progress) {
		stage := "image"
		if s.Total == 0 {
			stage = "root"
		}
		progress(api.FetchProgress{Stage: stage, Bytes: s.Done, Total: s.Total, Moved: s.Fetched})
	}
	err = c.cfg.Fetch(ctx, id, from, report)
	if err == nil && r.Proof != "" && !owner.IsZero() {
		err = c.cfg.Access.Receive(ctx, owner, id, r.Proof)
	}
	if err == nil && packages.Defined() {
		err = c.cfg.Store.FetchPackages(ctx, id, packages, from, report)
	}
	if err != nil {
		return StoreProblem(err)
	}
	c.cfg.Catalogue.Invalidate()
	if r.Pin {
		return c.cfg.Store.Pin(ctx, id)
	}
	return nil
}

// StoreProblem gives an error of the store its exit code and hint.
func StoreProblem(err error) error {
	switch {
	case errors.Is(err, store.ErrNoPeer), errors.Is(err, store.ErrBusy):
		return api.Problemf(api.ExitUnreachable, "%v", err)
	case errors.Is(err, store.ErrNotFound):
		return api.Problemf(api.ExitNotFound, "%v", err)
	case errors.Is(err, store.ErrCorrupt), errors.Is(err, store.ErrTooLarge):
		return api.Problemf(api.ExitUsage, "%v", err).WithHint("the data is not a valid pack; get it again from another source")
	case errors.Is(err, store.ErrIncomplete):
		return api.Problemf(api.ExitUsage, "%v", err).WithHint("import its base first")
	}
	return err
}

// uploadWindow is how long an unused pack can stay in the store: its retention, and the next collection.
const uploadWindow = reconcile.PackRetention + 10*time.Minute

// Fetch downloads a pack. It stops a public member's transfer as soon as its size is known to be too large.
func (c *Service) Fetch(ctx context.Context, owner stmt.Key, id string, r api.FetchRequest, progress func(api.FetchProgress)) error {
	if !c.cfg.Terms.IsLimited(owner) {
		return c.download(ctx, owner, id, r, progress)
	}
	if r.Pin {
		return api.Problemf(api.ExitNotAllowed, "a member with a budget cannot pin a pack on another's node").
			WithHint("nodes keep a pack for as long as an instance uses it")
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	upload, arrived := c.ledger.Begin(owner), int64(0)
	defer func() { upload.End(uint64(arrived)) }()
	var refusal error
	err := c.download(ctx, owner, id, r, func(s api.FetchProgress) {
		arrived = s.Moved
		size := uint64(s.Moved + max(s.Total-s.Bytes, 0))
		if room, ok := upload.Reserve(size); !ok && refusal == nil {
			refusal = api.Problemf(api.ExitNotAllowed, "the pack needs %s on this node, which now has %s for your packs", phrase.Bytes(size), phrase.Bytes(room)).
				WithHint(fmt.Sprintf("ship to another node, or again in %.0f minutes", uploadWindow.Minutes()))
			stop()
		}
		progress(s)
	})
	if refusal != nil {
		return refusal
	}
	return err
}
