package store

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"

	"github.com/ipfs/go-cid"
	"github.com/ipld/go-ipld-prime/codec/dagcbor"
	"github.com/ipld/go-ipld-prime/node/basicnode"
	"github.com/multiformats/go-multihash"

	"github.com/formthefog/formation/store/internal/dagnode"
	"github.com/formthefog/formation/store/rootnode"
)

// Values of a node's "kind" key.
const (
	kindPack = rootnode.KindPack
	kindBase = rootnode.KindBase
	kindSig  = "sig"
)

// signatureDomain prefixes the signed bytes, so that a pack's signature is valid for nothing else.
const signatureDomain = "formation pack signature v1\x00"

type wireSig struct {
	Version int    `cbor:"v"`
	Kind    string `cbor:"kind"`
	Pack    link   `cbor:"pack"`
	Author  []byte `cbor:"author"`
	Sig     []byte `cbor:"sig"`
}

type link = dagnode.Link

var encoder, decoder = dagnode.Encoder, dagnode.Decoder

// CheckCID returns ErrCorrupt unless c is a CIDv1 with an untruncated sha2-256 hash. A store uses
// no other kind of CID.
func CheckCID(c cid.Cid) error { return dagnode.CheckCID(c) }

func verifyBlock(c cid.Cid, data []byte) error { return dagnode.Verify(c, data) }

func encodeNode(v any, limit int) ([]byte, cid.Cid, error) { return dagnode.Encode(v, limit) }

func corruptf(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrCorrupt, fmt.Sprintf(format, args...))
}

// digest is the SHA-256 of a block, and its key in the database.
type digest [sha256.Size]byte

// digestOf requires a CID that passed CheckCID, and may panic on any other.
func digestOf(c cid.Cid) (d digest) {
	h := c.Hash()
	copy(d[:], h[len(h)-sha256.Size:])
	return d
}

func cidOf(codec uint64, data []byte) cid.Cid {
	return cidOfDigest(codec, sha256.Sum256(data))
}

func cidOfDigest(codec uint64, d digest) cid.Cid {
	return cid.NewCidV1(codec, append([]byte{multihash.SHA2_256, sha256.Size}, d[:]...))
}

// decodeNode reads one DAG-CBOR node strictly. Unknown keys are tolerated.
func decodeNode(data []byte, limit int, v any) error {
	if len(data) > limit {
		return fmt.Errorf("%w: node of %d bytes, at most %d", ErrCorrupt, len(data), limit)
	}
	if err := decoder.Unmarshal(data, v); err != nil {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	// Two encodings of one pack would have two CIDs, so accept only the canonical encoding. The
	// IPLD library decides what is canonical, so that other tools agree.
	nb := basicnode.Prototype.Any.NewBuilder()
	if err := dagcbor.Decode(nb, bytes.NewReader(data)); err != nil {
		return fmt.Errorf("%w: not DAG-CBOR: %w", ErrCorrupt, err)
	}
	var again bytes.Buffer
	if err := dagcbor.Encode(nb.Build(), &again); err != nil {
		return fmt.Errorf("%w: not DAG-CBOR: %w", ErrCorrupt, err)
	}
	if !bytes.Equal(again.Bytes(), data) {
		return fmt.Errorf("%w: not canonical DAG-CBOR", ErrCorrupt)
	}
	return nil
}

// rootNode is a decoded root node. Exactly one field is set.
type rootNode struct {
	pack *rootnode.Root
	base *rootnode.Base
}

// entries returns the images that the node links to directly.
func (n rootNode) entries() []rootnode.Entry {
	if n.pack != nil {
		return n.pack.Layers
	}
	return n.base.Entries()
}

func (n rootNode) author() ed25519.PublicKey {
	if n.pack != nil {
		return n.pack.Author
	}
	return n.base.Author
}

// ReadRoot decodes a root node that is kept outside the store, and returns either a pack or a base.
// It verifies data against c, but checks no signature.
func ReadRoot(c cid.Cid, data []byte) (*rootnode.Root, *rootnode.Base, error) {
	pack, base, err := rootnode.Read(c, data)
	if err != nil {
		return nil, nil, err
	}
	if err := decodeNode(data, rootnode.MaxRoot, &struct{}{}); err != nil {
		return nil, nil, fmt.Errorf("root %s: %w", c, err)
	}
	return pack, base, nil
}

func decodeRoot(data []byte) (n rootNode, err error) {
	if err := decodeNode(data, rootnode.MaxRoot, &struct{}{}); err != nil {
		return n, err
	}
	n.pack, n.base, err = rootnode.Decode(data)
	return n, err
}

// signRoot returns the detached signature block of a root, and the block's CID.
func signRoot(root cid.Cid, key ed25519.PrivateKey) ([]byte, cid.Cid, error) {
	pub, ok := key.Public().(ed25519.PublicKey)
	if !ok {
		return nil, cid.Undef, errors.New("sign: not an Ed25519 key")
	}
	sig := ed25519.Sign(key, append([]byte(signatureDomain), root.Bytes()...))
	return encodeNode(wireSig{Version: rootnode.Version, Kind: kindSig, Pack: link{Cid: root}, Author: pub, Sig: sig}, MaxSignature)
}

func checkSignature(block []byte, root cid.Cid, author ed25519.PublicKey) error {
	var w wireSig
	if err := decodeNode(block, MaxSignature, &w); err != nil {
		return fmt.Errorf("signature of %s: %w", root, err)
	}
	switch {
	case w.Version != rootnode.Version || w.Kind != kindSig:
		return fmt.Errorf("%w: the signature block of %s is not a signature", ErrCorrupt, root)
	case w.Pack.Cid != root:
		return fmt.Errorf("%w: the signature stored for %s signs %s instead", ErrCorrupt, root, w.Pack.Cid)
	case !bytes.Equal(w.Author, author):
		return fmt.Errorf("%w: signature of %s was not made by its author", ErrCorrupt, root)
	case !ed25519.Verify(author, append([]byte(signatureDomain), root.Bytes()...), w.Sig):
		return fmt.Errorf("%w: signature of %s does not verify", ErrCorrupt, root)
	}
	return nil
}
