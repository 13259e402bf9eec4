package store

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"time"

	"github.com/ipfs/go-cid"
	bolt "go.etcd.io/bbolt"

	"github.com/formthefog/formation/store/rootnode"
)

// PutPack fills in Version and Author, then signs, stores and pins the pack. It returns
// ErrIncomplete unless the base and layers are complete in the store. If the root exceeds a limit,
// it stores nothing and returns ErrCorrupt or ErrTooLarge.
func (s *Store) PutPack(ctx context.Context, r rootnode.Root, key ed25519.PrivateKey) (cid.Cid, error) {
	pub, err := publicKey(key)
	if err != nil {
		return cid.Undef, fmt.Errorf("put pack: %w", err)
	}
	r.Version, r.Author = r.FormatVersion(), pub
	if err := r.Validate(); err != nil {
		return cid.Undef, fmt.Errorf("put pack %s: %w", r.Name, err)
	}
	base, err := s.Base(ctx, r.Base)
	if err == nil {
		err = r.CheckBase(base)
	}
	if err != nil {
		return cid.Undef, fmt.Errorf("put pack %s: base: %w", r.Name, err)
	}
	r.Arch = base.PackArch()
	entries := append(base.Entries(), r.Layers...)
	c, err := s.putRoot(r.Encode, kindPack, entries, key)
	if err != nil {
		return cid.Undef, fmt.Errorf("put pack %s: %w", r.Name, err)
	}
	return c, nil
}

// PutBase fills in Version and Author, then signs, stores and pins the base. It returns
// ErrIncomplete unless the base's images are complete in the store.
func (s *Store) PutBase(ctx context.Context, b rootnode.Base, key ed25519.PrivateKey) (cid.Cid, error) {
	pub, err := publicKey(key)
	if err != nil {
		return cid.Undef, fmt.Errorf("put base: %w", err)
	}
	b.Version, b.Author = b.FormatVersion(), pub
	if err := b.Validate(); err != nil {
		return cid.Undef, fmt.Errorf("put base %s: %w", b.Name, err)
	}
	c, err := s.putRoot(b.Encode, kindBase, b.Entries(), key)
	if err != nil {
		return cid.Undef, fmt.Errorf("put base %s: %w", b.Name, err)
	}
	return c, nil
}

func publicKey(key ed25519.PrivateKey) (ed25519.PublicKey, error) {
	if len(key) != ed25519.PrivateKeySize {
		return nil, errors.New("not an Ed25519 private key")
	}
	return key.Public().(ed25519.PublicKey), nil
}

func (s *Store) putRoot(encode func() ([]byte, cid.Cid, error), kind string, entries []rootnode.Entry, key ed25519.PrivateKey) (cid.Cid, error) {
	if _, err := totalSize(entries, s.cfg.MaxPack); err != nil {
		return cid.Undef, err
	}
	data, c, err := encode()
	if err != nil {
		return cid.Undef, err
	}
	sig, sigCID, err := signRoot(c, key)
	if err != nil {
		return cid.Undef, err
	}
	err = s.updateCatalogue(func(tx *bolt.Tx) error {
		for _, e := range entries {
			r, err := imageOf(tx, e.Root)
			if err != nil {
				return fmt.Errorf("image %s: %w", e.Root, errors.Join(ErrIncomplete, err))
			}
			if !r.Whole {
				return fmt.Errorf("image %s: %w", e.Root, ErrIncomplete)
			}
			if have, err := r.toEntry(); err != nil || have.Size != e.Size || string(have.SHA256) != string(e.SHA256) {
				return fmt.Errorf("%w: entry %s does not match the stored image with that CID", ErrCorrupt, e.Root)
			}
		}
		return putSigned(tx, signedNode{c, kind, data, sigCID, sig}, true)
	})
	return c, err
}

// signedNode is an encoded root node with its signature.
type signedNode struct {
	cid      cid.Cid
	kind     string
	data     []byte
	sig      cid.Cid
	sigBlock []byte // the signature block
}

// putSigned stores a root. If pin is set, it also pins the root and records it as complete.
func putSigned(tx *bolt.Tx, r signedNode, pin bool) error {
	if err := putNode(tx, r.cid, r.data); err != nil {
		return err
	}
	if err := putNode(tx, r.sig, r.sigBlock); err != nil {
		return err
	}
	var old rootRecord
	switch err := getRecord(tx, bRoots, r.cid.Bytes(), &old); {
	case errors.Is(err, ErrNotFound):
		old = rootRecord{Kind: r.kind, Sig: r.sig.Bytes(), Added: time.Now().Unix()}
	case err != nil:
		return err
	}
	if pin {
		old.Whole = true
		if err := tx.Bucket(bPins).Put(r.cid.Bytes(), []byte{}); err != nil {
			return err
		}
	}
	return putRecord(tx, bRoots, r.cid.Bytes(), old)
}

// loadRoot reads a root node and verifies it and its signature.
func (s *Store) loadRoot(c cid.Cid) (rootNode, error) {
	_, n, err := s.loadVerifiedRoot(c)
	return n, err
}

func (s *Store) loadVerifiedRoot(c cid.Cid) (signedNode, rootNode, error) {
	r, n, err := s.loadSignedRoot(c)
	if err == nil {
		err = checkSignature(r.sigBlock, c, n.author())
	}
	return r, n, err
}

func (s *Store) loadSignedRoot(c cid.Cid) (r signedNode, n rootNode, err error) {
	if err := CheckCID(c); err != nil {
		return r, n, err
	}
	rec, err := s.loadRootRecord(c)
	if err != nil {
		return r, n, err
	}
	r.cid, r.kind = c, rec.Kind
	if r.sig, err = cid.Cast(rec.Sig); err != nil {
		return r, n, fmt.Errorf("%w: signature CID: %w", ErrCorrupt, err)
	}
	if r.data, err = s.readNode(c); err != nil {
		return r, n, err
	}
	if r.sigBlock, err = s.readNode(r.sig); err != nil {
		return r, n, err
	}
	n, err = decodeRoot(r.data)
	return r, n, err
}

// Pack reads a pack's root node and verifies its signature. It returns ErrNotFound if c is absent
// or a base, and ErrCorrupt if verification fails.
func (s *Store) Pack(_ context.Context, c cid.Cid) (*rootnode.Root, error) {
	n, err := s.loadRoot(c)
	if err == nil && n.pack == nil {
		err = fmt.Errorf("%w: it is a base", ErrNotFound)
	}
	if err != nil {
		return nil, fmt.Errorf("pack %s: %w", c, err)
	}
	return n.pack, nil
}

// Base reads a base's root node and verifies its signature. It returns ErrNotFound if c is absent
// or a pack, and ErrCorrupt if verification fails.
func (s *Store) Base(_ context.Context, c cid.Cid) (*rootnode.Base, error) {
	n, err := s.loadRoot(c)
	if err == nil && n.base == nil {
		err = fmt.Errorf("%w: it is a pack", ErrNotFound)
	}
	if err != nil {
		return nil, fmt.Errorf("base %s: %w", c, err)
	}
	return n.base, nil
}

// allEntries returns the distinct images of a base, or of a pack and its base, the base's first.
func (s *Store) allEntries(n rootNode) ([]rootnode.Entry, error) {
	var all []rootnode.Entry
	if n.pack != nil {
		base, err := s.loadRoot(n.pack.Base)
		if err != nil {
			return nil, fmt.Errorf("base %s: %w", n.pack.Base, err)
		}
		if base.base == nil {
			return nil, fmt.Errorf("%w: %s is linked as a base but is a pack", ErrCorrupt, n.pack.Base)
		}
		all = base.base.Entries()
	}
	return uniqueEntries(append(all, n.entries()...)), nil
}

func uniqueEntries(entries []rootnode.Entry) []rootnode.Entry {
	seen := map[cid.Cid]bool{}
	out := entries[:0:0]
	for _, e := range entries {
		if !seen[e.Root] {
			seen[e.Root] = true
			out = append(out, e)
		}
	}
	return out
}

// Complete reports whether the store has all data of a pack with its base, a base, or an entry
// root. For an unknown CID it returns false and no error.
func (s *Store) Complete(_ context.Context, c cid.Cid) (bool, error) {
	switch r, err := s.loadImageRecord(c); {
	case err == nil:
		return r.Whole, nil
	case !errors.Is(err, ErrNotFound):
		return false, fmt.Errorf("complete %s: %w", c, err)
	}
	n, err := s.loadRoot(c)
	if err == nil {
		var all []rootnode.Entry
		if all, err = s.allEntries(n); err == nil {
			return s.haveAll(all)
		}
	}
	if errors.Is(err, ErrNotFound) {
		return false, nil
	}
	return false, fmt.Errorf("complete %s: %w", c, err)
}

func (s *Store) haveAll(entries []rootnode.Entry) (bool, error) {
	for _, e := range entries {
		r, err := s.loadImageRecord(e.Root)
		if errors.Is(err, ErrNotFound) || err == nil && !r.Whole {
			return false, nil
		}
		if err != nil {
			return false, err
		}
	}
	return true, nil
}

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
func (r SignedRoot) Open() (cid.Cid, *rootnode.Root, *rootnode.Base, error) {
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
