package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/node/replicas/published"
	"github.com/formthefog/formation/cmd/internal/node/self/serving"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/store"
)

func (d *formd) openCatalogue() {
	d.catalogue = published.NewCatalogue(published.Config{
		Store: d.store, View: d.state.View, Accepts: d.terms.AcceptsPacksOf, Offer: d.disk.Bytes,
		IsLimited: d.terms.IsLimited, Logger: d.log.With("part", "gateway"),
	})
}

// openGateway fails only for an address that the operator chose. A node runs well without a gateway.
func (d *formd) openGateway() error {
	d.gateway = config.Off
	l, moved, err := serving.ListenWeb(d.cfg.Gateway, config.DefaultGateway)
	switch {
	case err != nil && d.cfg.Gateway == "":
		d.warnAtStart(fmt.Sprintf("this node has no gateway for published packs: %v; use --gateway to choose an address", err))
		return nil
	case err != nil:
		return listenProblem("--gateway", d.cfg.Gateway, err)
	case l == nil:
		return nil
	}
	s, err := published.NewServer(d.catalogue)
	if err != nil {
		return errors.Join(err, l.Close())
	}
	d.gateway = l.Addr().String()
	if moved {
		d.log.Info("the gateway's default port is in use; use --gateway to choose an address", "gateway", d.gateway)
	}
	d.addServer(s, published.LimitConnections(l))
	return nil
}

// publishingKeeper is a reconcile.Keeper that also keeps published packs.
type publishingKeeper struct {
	*store.Store
	catalogue *published.Catalogue
}

// GC reads the catalogue first, because keep runs inside a transaction of the store.
func (k publishingKeeper) GC(ctx context.Context, keep func() []cid.Cid) (int64, error) {
	kept := k.catalogue.Current(ctx).Kept()
	defer k.catalogue.Invalidate()
	return k.Store.GC(ctx, func() []cid.Cid { return append(kept, keep()...) })
}
