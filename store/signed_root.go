package store

import (
	"bytes"
	"context"
	"fmt"

	"github.com/ipfs/go-cid"
)

// SignedRoot is the root node of a pack or base and its signature block, as they are stored.
type SignedRoot struct {
	Node      []byte `cbor:"node"`
	Signature []byte `cbor:"sig"`
}

// SignedRoots returns the root of a pack and then that of its base, or only the root of a base.
func (s *Store) SignedRoots(_ context.Context, c cid.Cid) (roots []SignedRoot, err error) {
	for {
		r, n, err := s.loadSignedRoot(c)
		if err != nil {
			return nil, fmt.Errorf("root %s: %w", c, err)
		}
		if roots = append(roots, SignedRoot{r.data, r.sigBlock}); n.pack == nil || len(roots) == 2 {
			return roots, nil
		}
		c = n.pack.Base
	}
}

// Open verifies the signature, and returns the root's CID with either a pack or a base.
func (r SignedRoot) Open() (cid.Cid, *Root, *Base, error) {
	c := cidOf(cid.DagCBOR, r.Node)
	pack, base, err := ReadRoot(c, r.Node)
	if err == nil {
		err = checkSignature(r.Signature, c, rootNode{pack, base}.author())
	}
	if err == nil {
		err = checkPlainSignature(r.Signature, c)
	}
	if err != nil {
		return cid.Undef, nil, nil, err
	}
	return c, pack, base, nil
}

// checkPlainSignature refuses a signature block with other bytes than a signer writes. Nothing signs
// that block, so anybody could add to it.
func checkPlainSignature(block []byte, root cid.Cid) error {
	var w wireSig
	if err := decodeNode(block, MaxSignature, &w); err != nil {
		return err
	}
	plain, _, err := encodeNode(w, MaxSignature)
	if err == nil && !bytes.Equal(plain, block) {
		err = fmt.Errorf("%w: the signature block of %s was changed", ErrCorrupt, root)
	}
	return err
}
