package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/reconcile"
	"github.com/formthefog/formation/internal/node/packguard"
	"github.com/formthefog/formation/internal/node/published"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/store"
)

// packService implements api.Packs with the store.
type packService struct {
	store     *store.Store
	rec       *reconcile.Reconciler
	accept    *acceptance
	guard     *packguard.Guard
	catalogue *published.Catalogue
}

// guardedStore is a reconcile.Content that runs a private pack only for its owners.
type guardedStore struct {
	*store.Store
	*packguard.Guard
}

var _ reconcile.PackGuard = guardedStore{}

// MayBePrivate implements store.Privacy. The store opens before the guard.
func (d *formd) MayBePrivate(pack cid.Cid) bool { return d.guard.MayBePrivate(pack) }

// mayGetBlock implements p2p.Config.MayGet.
func (d *formd) mayGetBlock(p peer.ID, block cid.Cid) bool {
	if !d.guard.MayBePrivate(block) {
		return true
	}
	c := d.admission.callerOf(p)
	asker := packguard.Asker{Owner: c.Owner, Device: c.Device}
	if c.Node {
		asker.Node, _ = reconcile.KeyOf(p) // a member's ID has a key
	}
	return d.guard.MayGet(context.Background(), asker, block)
}

// List lists the packs and bases in the store.
func (c *packService) List(ctx context.Context) ([]api.Pack, error) {
	list, err := c.store.List(ctx)
	if err != nil {
		return nil, err
	}
	out := make([]api.Pack, 0, len(list))
	served := c.catalogue.Current(ctx)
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
			root, err := c.store.Pack(ctx, i.CID)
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

// Fetch downloads a pack, if this node accepts packs of the owner.
func (c *packService) Fetch(ctx context.Context, owner stmt.Key, text string, r api.FetchRequest, progress func(api.FetchProgress)) error {
	id, err := cid.Decode(text)
	if err != nil {
		return api.Problemf(api.ExitUsage, "%q is not a CID: %v", text, err)
	}
	if reason, refused := c.accept.refusals.Refuses(owner, ""); refused {
		return api.Problemf(api.ExitNotAllowed, "this node's operator refuses the instances of %s: %s", owner, cmp.Or(reason, "no reason was given"))
	}
	if !owner.IsZero() && !c.accept.acceptsPacksOf(owner) {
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
	fetch := func() error { return c.rec.Fetch(ctx, id, from, report) }
	switch {
	case r.Proof == "":
		err = fetch()
	case owner.IsZero() || len(r.Proof) > crdt.MaxWord:
		return api.Problemf(api.ExitUsage, "a proof has at most %d bytes, and needs a connection with its owner's session", crdt.MaxWord)
	default:
		err = c.guard.Receive(ctx, owner, id, r.Proof, fetch)
	}
	if err == nil && packages.Defined() {
		err = c.store.FetchPackages(ctx, id, packages, from, report)
	}
	if err != nil {
		return storeProblem(err)
	}
	c.catalogue.Invalidate()
	if r.Pin {
		return c.store.Pin(ctx, id)
	}
	return nil
}

func storeProblem(err error) error {
	switch {
	case errors.Is(err, store.ErrNoPeer):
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

// NameBase publishes a name for a complete local base. It first imports r.Path, if that is set.
func (o *operator) NameBase(ctx context.Context, r api.BaseRequest) (api.Base, error) {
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
	if _, err := o.store.Base(ctx, c); err != nil {
		return api.Base{}, storeProblem(fmt.Errorf("base %s: %w", c, err))
	}
	if ok, err := o.store.Complete(ctx, c); err != nil || !ok {
		return api.Base{}, errors.Join(err, api.Problemf(api.ExitNotFound, "base %s is incomplete on this node", c))
	}
	if err := o.store.Pin(ctx, c); err != nil {
		return api.Base{}, err
	}
	if err := o.store.SetName(r.Name, c, nil); err != nil {
		return api.Base{}, err
	}
	raw, err := stmt.SignBase(o.id.Key, o.id.networkID(), stmt.BaseBody{Name: r.Name, CID: c.String()}, 1, uint64(o.now().Unix()))
	if err != nil {
		return api.Base{}, err
	}
	if _, err := o.state.Submit(ctx, raw); err != nil {
		return api.Base{}, submitProblem(err)
	}
	o.rec.Rescan(ctx)
	return api.Base{Name: r.Name, CID: c.String(), Publisher: o.id.nodeKey(), Local: true, Trusted: true}, nil
}

func (o *operator) importCAR(ctx context.Context, path string) (cid.Cid, error) {
	f, err := os.Open(path)
	if err != nil {
		return cid.Undef, api.Problemf(api.ExitNotFound, "%v", err)
	}
	defer f.Close()
	c, err := o.store.Import(ctx, f)
	if err != nil {
		return cid.Undef, storeProblem(fmt.Errorf("%s: %w", path, err))
	}
	return c, nil
}
