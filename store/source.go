package store

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/ipfs/go-cid"
	bolt "go.etcd.io/bbolt"

	"github.com/formthefog/formation/store/rootnode"
)

// installs returns the digests of a pack's INSTALL steps, and nothing for a base.
func (n rootNode) installs() []rootnode.Digest {
	if n.pack == nil || n.pack.Source == nil {
		return nil
	}
	return n.pack.Source.Installs
}

// PackCID returns the CID that PutPack would give to r, with r.Author as its author. It needs no
// key, and stores nothing.
func PackCID(r rootnode.Root) (cid.Cid, error) {
	r.Version = r.FormatVersion()
	if err := r.Validate(); err != nil {
		return cid.Undef, fmt.Errorf("pack %s: %w", r.Name, err)
	}
	_, c, err := r.Encode()
	return c, err
}

// KeepPackages records that the image e contains the packages of an INSTALL. GC then keeps the
// image as long as a pack whose Source names that INSTALL.
func (s *Store) KeepPackages(install rootnode.Digest, e rootnode.Entry) error {
	return s.updateCatalogue(func(tx *bolt.Tx) error { return putRecord(tx, bPackages, install, e.Wire()) })
}

// KeptPackages returns the image with the packages of an INSTALL, or ErrNotFound. The store does
// not check that the image contains them: an import may have brought it.
func (s *Store) KeptPackages(install rootnode.Digest) (rootnode.Entry, error) {
	var w rootnode.WireEntry
	err := s.db.View(func(tx *bolt.Tx) error { return getRecord(tx, bPackages, install, &w) })
	if err == nil {
		_, err = s.Path(w.Entry())
	}
	if errors.Is(err, ErrIncomplete) {
		err = ErrNotFound
	}
	if err != nil {
		return rootnode.Entry{}, fmt.Errorf("packages %x: %w", []byte(install), err)
	}
	return w.Entry(), nil
}

// markPackages marks the kept packages of a pack.
func (m *gcMarker) markPackages(n rootNode) {
	for _, install := range n.installs() {
		var w rootnode.WireEntry
		switch err := getRecord(m.tx, bPackages, install, &w); {
		case err == nil:
			m.markImage(w.Root.Cid)
		case !errors.Is(err, ErrNotFound):
			m.log.Warn("cannot read the record of a pack's packages; dropping them", "pack", n.pack.Name, "err", err)
		}
	}
}

// sweepPackages deletes the records whose images are gone.
func sweepPackages(tx *bolt.Tx, m gcMarker) error {
	return sweepKeys(tx, bPackages, func(install []byte) bool {
		var w rootnode.WireEntry
		return getRecord(tx, bPackages, install, &w) == nil && m.images[w.Root.Cid]
	})
}

// keptImage names the image with the packages of one INSTALL.
type keptImage struct {
	Install []byte             `cbor:"install"`
	Image   rootnode.WireEntry `cbor:"image"`
}

const kindPackages = "packages"

// wirePackages is a keptImage as a node, for a CAR file that has no IPFS root. Neither is
// signed, because a rebuild verifies the packages against the archive's own signatures.
type wirePackages struct {
	Version int                `cbor:"v"`
	Kind    string             `cbor:"kind"`
	Install []byte             `cbor:"install"`
	Image   rootnode.WireEntry `cbor:"image"`
}

// ErrNoPackages means that the store lacks the packages that a pack's INSTALL took.
var ErrNoPackages = errors.New("the packages of its INSTALL steps are not on this machine")

// listPackages returns the image for each INSTALL of a pack, or ErrNoPackages.
func (s *Store) listPackages(c cid.Cid) ([]keptImage, error) {
	n, err := s.loadRoot(c)
	if err != nil {
		return nil, err
	}
	var nodes []keptImage
	for _, install := range n.installs() {
		e, err := s.KeptPackages(install)
		if errors.Is(err, ErrNotFound) {
			return nil, ErrNoPackages
		} else if err != nil {
			return nil, err
		}
		nodes = append(nodes, keptImage{install, e.Wire()})
	}
	return nodes, nil
}

func (o *carWriter) writePackagesNode(p keptImage) error {
	data, c, err := encodeNode(wirePackages{rootnode.Version, kindPackages, p.Install, p.Image}, MaxSignature)
	if err != nil {
		return err
	}
	return o.writeBlock(c, data)
}

// notePackages remembers a block of a CAR file if it is a node of packages.
func (x *carIndex) notePackages(c cid.Cid, data []byte) {
	var w wirePackages
	isDecoded := c.Type() == cid.DagCBOR && len(x.packages) < maxInstalls && decodeNode(data, MaxSignature, &w) == nil
	if isDecoded && w.Kind == kindPackages && w.Version == rootnode.Version {
		x.packages = append(x.packages, keptImage{w.Install, w.Image})
	}
}

// selectNewPackages returns the offered packages that the pack names and the store lacks. Packages
// that the store has are never replaced by a stranger's.
func (s *Store) selectNewPackages(offered []keptImage, pack rootNode) (selected []keptImage, err error) {
	for _, install := range pack.installs() {
		isFor := func(p keptImage) bool { return bytes.Equal(p.Install, install) }
		at := slices.IndexFunc(offered, isFor)
		if at < 0 || slices.ContainsFunc(selected, isFor) {
			continue
		}
		if _, err := s.KeptPackages(install); errors.Is(err, ErrNotFound) {
			selected = append(selected, offered[at])
		} else if err != nil {
			return nil, err
		}
	}
	return selected, nil
}

// addPackages adds the images of packages to a complete description. read returns their interior nodes.
func (d *description) addPackages(packages []keptImage, read func(cid.Cid) ([]byte, error)) error {
	for _, p := range packages {
		if err := p.Image.Entry().Validate(); err != nil {
			return fmt.Errorf("packages: %w", err)
		}
		d.entries = uniqueEntries(append(d.entries, p.Image.Entry()))
	}
	if _, err := totalSize(d.entries, d.limit); err != nil {
		return err
	}
	d.stage = stageTrees
	err := d.advanceToNextNode()
	for w, ok := d.nextWanted(); ok && err == nil; w, ok = d.nextWanted() {
		var data []byte
		if data, err = read(w.cid); err == nil {
			err = d.Add(data)
		}
	}
	return err
}

func (s *Store) keepImportedPackages(nodes []keptImage) error {
	for _, w := range nodes {
		if err := s.KeepPackages(w.Install, w.Image.Entry()); err != nil {
			return err
		}
	}
	return nil
}
