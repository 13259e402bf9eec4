package store

import (
	"context"
	"errors"
	"fmt"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"
	bolt "go.etcd.io/bbolt"
)

// A node knows published packages only by the IPFS root that lists them, and never by their INSTALL.
// Any pack can name any INSTALL, so one publisher could otherwise replace or reveal another's packages.

// OfferPackages stores a pack's IPFS root with its packages until the next GC, so that a peer can call
// FetchPackages with the returned CID. Errors include ErrNoPackages.
func (s *Store) OfferPackages(pack cid.Cid) (cid.Cid, error) {
	data, root, err := s.makeIPFSRoot(pack, exportOptions{packages: true})
	if err != nil {
		return cid.Undef, err
	}
	return root, s.db.Update(func(tx *bolt.Tx) error { return putNode(tx, root, data) })
}

// FetchPackages downloads from peers an IPFS root of a complete pack, and the packages that it lists.
// The pack and its packages together must fit Config.MaxPack. They stay while GC is told to keep root,
// and KeptPackages does not return them. progress may be nil. Errors are those of Fetch.
func (s *Store) FetchPackages(ctx context.Context, pack, root cid.Cid, from []peer.ID, progress func(Progress)) error {
	ctx, cancel := context.WithCancel(ctx) // ends the session
	defer cancel()
	get, err := s.openBlockSession(ctx, from)
	if err == nil {
		err = s.fetchPackages(ctx, pack, root, get, progress)
	}
	if err != nil {
		return fmt.Errorf("fetch the packages of %s: %w", pack, err)
	}
	return nil
}

func (s *Store) openBlockSession(ctx context.Context, from []peer.ID) (BlockGetter, error) {
	s.mu.Lock()
	network := s.fetcher
	s.mu.Unlock()
	if network == nil {
		return nil, fmt.Errorf("%w: there is no network", ErrNoPeer)
	}
	session, err := network.Session(ctx, from)
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context, c cid.Cid) ([]byte, error) {
		if data, err := s.readBlock(c); err == nil { // a peer can also replace a damaged block
			return data, nil
		}
		limited, cancel := context.WithTimeout(ctx, pullsAtOnce*s.cfg.Stall) // the requests share one link
		defer cancel()
		block, err := session.GetBlock(limited, c)
		if err == nil {
			return block.RawData(), nil
		} else if ctx.Err() == nil && limited.Err() != nil {
			err = fmt.Errorf("%w: block %s did not arrive", ErrNoPeer, c)
		}
		return nil, err
	}, nil
}

func (s *Store) fetchPackages(ctx context.Context, pack, root cid.Cid, get BlockGetter, progress func(Progress)) error {
	if err := CheckCID(root); err != nil {
		return err
	}
	d := newDescription(pack, s.cfg.MaxPack)
	described, err := s.describeLocal(ctx, d)
	complete, completeErr := s.haveAll(d.entries)
	if err := errors.Join(err, completeErr); err != nil {
		return err
	} else if !described || !complete {
		return ErrIncomplete
	}
	data, err := get(ctx, root)
	if err != nil {
		return err
	}
	w, err := verifyIPFSRoot(root, data)
	if err != nil {
		return err
	}
	if err := checkPackagesRoot(root, w.Packages, d); err != nil {
		return err
	}
	if err := d.addPackages(w.Packages, func(c cid.Cid) ([]byte, error) { return get(ctx, c) }); err != nil {
		return err
	}
	if err := s.pullImages(ctx, d, get, progress); err != nil {
		return err
	}
	d.nodes[root] = data
	return s.putDescription(d, false)
}

// checkPackagesRoot requires that root is the IPFS root of d's pack, with one image for each INSTALL.
func checkPackagesRoot(root cid.Cid, packages []keptImage, d *description) error {
	installs := d.root.installs()
	if len(packages) == 0 || len(packages) != len(installs) {
		return corruptf("the IPFS root lists the packages of %d steps, and the pack has %d", len(packages), len(installs))
	}
	for i, p := range packages {
		if string(p.Install) != string(installs[i]) {
			return corruptf("the IPFS root lists the packages of another INSTALL")
		}
		if err := p.Image.Entry().Validate(); err != nil {
			return fmt.Errorf("packages: %w", err)
		}
	}
	_, want, err := encodeIPFSRoot(d.roots, d.entries, packages)
	if err == nil && want != root {
		return corruptf("%s is not an IPFS root of this pack", root)
	}
	return err
}

// SharePackages is Share for an IPFS root from FetchPackages. The result has the pack and its packages.
func (s *Store) SharePackages(root cid.Cid) (*Share, error) {
	data, err := s.readNode(root)
	var w *wireIPFSRoot
	if err == nil {
		w, err = verifyIPFSRoot(root, data)
	}
	if err != nil {
		return nil, fmt.Errorf("share %s: %w", root, err)
	}
	sh := &Share{Pack: w.pack()}
	if err := s.fillShare(sh, w.Packages); err != nil {
		return nil, fmt.Errorf("share %s: %w", root, err)
	}
	if sh.Root != root {
		return nil, corruptf("%s is not an IPFS root of %s", root, sh.Pack)
	}
	return sh, nil
}
