package store

import (
	"fmt"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/store/rootnode"
)

// kindIPFS is the "kind" of an IPFS root.
const kindIPFS = "ipfs"

// wireIPFSRoot links to everything that a store needs to accept a pack or base. IPFS keeps only what a
// pinned root links to, and nothing else links to a signature.
//
// The links to root nodes and signatures have the codec raw, so IPFS does not follow the links inside
// them. Those can lead to blocks that are not shared: a parent, or an omitted base.
type wireIPFSRoot struct {
	Version  int         `cbor:"v"`
	Kind     string      `cbor:"kind"`
	Pack     link        `cbor:"pack"`
	Sig      link        `cbor:"sig"`
	Base     *link       `cbor:"base,omitempty"`
	BaseSig  *link       `cbor:"basesig,omitempty"`
	Images   []link      `cbor:"images"`
	Packages []keptImage `cbor:"packages,omitempty"`
}

func withCodec(codec uint64, c cid.Cid) cid.Cid { return cid.NewCidV1(codec, c.Hash()) }

// encodeIPFSRoot returns the IPFS root of roots, which are a base, or a pack and its base.
func encodeIPFSRoot(roots []signedNode, images []rootnode.Entry, packages []keptImage) ([]byte, cid.Cid, error) {
	raw := func(c cid.Cid) *link { return &link{Cid: withCodec(cid.Raw, c)} }
	w := wireIPFSRoot{Version: rootnode.Version, Kind: kindIPFS, Pack: *raw(roots[0].cid), Sig: *raw(roots[0].sig), Packages: packages}
	if len(roots) > 1 {
		w.Base, w.BaseSig = raw(roots[1].cid), raw(roots[1].sig)
	}
	for _, e := range images {
		w.Images = append(w.Images, link{Cid: e.Root})
	}
	return encodeNode(w, rootnode.MaxRoot)
}

// decodeIPFSRoot returns nil and no error for a node of another kind.
func decodeIPFSRoot(data []byte) (*wireIPFSRoot, error) {
	var head struct {
		Version int    `cbor:"v"`
		Kind    string `cbor:"kind"`
	}
	if err := decodeNode(data, rootnode.MaxRoot, &head); err != nil || head.Kind != kindIPFS {
		return nil, err
	}
	if head.Version != rootnode.Version {
		return nil, fmt.Errorf("%w: IPFS root of version %d, this program knows %d: upgrade it", ErrCorrupt, head.Version, rootnode.Version)
	}
	var w wireIPFSRoot
	if err := decoder.Unmarshal(data, &w); err != nil {
		return nil, fmt.Errorf("%w: IPFS root: %w", ErrCorrupt, err)
	}
	if !w.Pack.Defined() || !w.Sig.Defined() || w.Base != nil && (w.BaseSig == nil || !w.Base.Defined() || !w.BaseSig.Defined()) {
		return nil, fmt.Errorf("%w: the IPFS root lacks a link to its pack or to a signature", ErrCorrupt)
	}
	if len(w.Packages) > maxInstalls {
		return nil, fmt.Errorf("%w: the IPFS root lists the packages of %d steps", ErrCorrupt, len(w.Packages))
	}
	return &w, nil
}

// pack returns the CID of the pack or base.
func (w *wireIPFSRoot) pack() cid.Cid { return withCodec(cid.DagCBOR, w.Pack.Cid) }

// locate returns the CID under which IPFS has a block of the description. The root is not signed, so
// the description still verifies each block.
func (w *wireIPFSRoot) locate(want wantedBlock) (cid.Cid, error) {
	isPack := want.cid == w.pack()
	switch {
	case !want.seal && want.cid.Type() == cid.DagCBOR:
		return withCodec(cid.Raw, want.cid), nil
	case !want.seal:
		return want.cid, nil
	case isPack:
		return w.Sig.Cid, nil
	case w.Base != nil && digestOf(w.Base.Cid) == digestOf(want.cid):
		return w.BaseSig.Cid, nil
	}
	return cid.Undef, fmt.Errorf("%w: the IPFS root does not link to the signature of %s", ErrCorrupt, want.cid)
}

// IPFSRoot returns the root of the file that Export writes with ForIPFS and the same options. Without
// WithPackages, it needs only the root nodes, and is the same in every store with the same signatures.
func (s *Store) IPFSRoot(c cid.Cid, opts ...ExportOption) (cid.Cid, error) {
	_, root, err := s.makeIPFSRoot(c, newExportOptions(opts))
	return root, err
}

func (s *Store) makeIPFSRoot(c cid.Cid, o exportOptions) ([]byte, cid.Cid, error) {
	roots, images, err := s.exportedParts(c, o)
	var packages []keptImage
	if err == nil && o.packages {
		packages, err = s.listPackages(c)
	}
	if err != nil {
		return nil, cid.Undef, fmt.Errorf("IPFS root of %s: %w", c, err)
	}
	return encodeIPFSRoot(roots, images, packages)
}
