package store

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"

	"github.com/fxamacker/cbor/v2"
	"github.com/ipfs/go-cid"
	"github.com/ipld/go-ipld-prime/codec/dagcbor"
	"github.com/ipld/go-ipld-prime/node/basicnode"
	"github.com/multiformats/go-multihash"

	"github.com/formthefog/formation/store/internal/chunks"
)

// Values of a node's "kind" key.
const (
	kindPack = "pack"
	kindBase = "base"
	kindSig  = "sig"
)

// signatureDomain prefixes the signed bytes, so that a pack's signature is valid for nothing else.
const signatureDomain = "formation pack signature v1\x00"

// The wire types mirror the exported types, with links in place of CIDs.
type (
	wireRoot struct {
		Version int           `cbor:"v"`
		Kind    string        `cbor:"kind"`
		Name    string        `cbor:"name"`
		About   string        `cbor:"about,omitempty"`
		Base    link          `cbor:"base"`
		Layers  []wireEntry   `cbor:"layers"`
		Run     RunConfig     `cbor:"run"`
		Parent  *link         `cbor:"parent,omitempty"`
		Message string        `cbor:"message,omitempty"`
		Salt    []byte        `cbor:"salt,omitempty"`
		Source  *SourceRecord `cbor:"source,omitempty"`
		Author  []byte        `cbor:"author"`
	}
	wireBase struct {
		Version    int        `cbor:"v"`
		Kind       string     `cbor:"kind"`
		Name       string     `cbor:"name"`
		Kernel     wireEntry  `cbor:"kernel"`
		Initrd     *wireEntry `cbor:"initrd,omitempty"`
		Modules    *wireEntry `cbor:"modules,omitempty"`
		Rootfs     wireEntry  `cbor:"rootfs"`
		Packages   []string   `cbor:"packages,omitempty"`
		Release    string     `cbor:"release,omitempty"`
		Arch       string     `cbor:"arch,omitempty"`
		Provenance string     `cbor:"provenance,omitempty"`
		Author     []byte     `cbor:"author"`
	}
	wireEntry struct {
		Kind    string `cbor:"kind"`
		Root    link   `cbor:"root"`
		Size    int64  `cbor:"size"`
		SHA256  []byte `cbor:"sha256"`
		Format  string `cbor:"format"`
		Chunker string `cbor:"chunker"`
		Files   []byte `cbor:"files,omitempty"`
	}
	wireSig struct {
		Version int    `cbor:"v"`
		Kind    string `cbor:"kind"`
		Pack    link   `cbor:"pack"`
		Author  []byte `cbor:"author"`
		Sig     []byte `cbor:"sig"`
	}
)

// link is a CID as DAG-CBOR writes it: tag 42 around a zero byte and the CID.
type link struct{ cid.Cid }

func (l link) MarshalCBOR() ([]byte, error) {
	if !l.Defined() {
		return nil, errors.New("undefined link")
	}
	raw := append([]byte{0}, l.Bytes()...)
	return encoder.Marshal(cbor.Tag{Number: 42, Content: raw})
}

func (l *link) UnmarshalCBOR(b []byte) error {
	var tag cbor.RawTag
	if err := decoder.Unmarshal(b, &tag); err != nil {
		return err
	}
	var raw []byte
	if err := decoder.Unmarshal(tag.Content, &raw); err != nil {
		return err
	}
	if tag.Number != 42 || len(raw) < 1 || raw[0] != 0 {
		return errors.New("not a link")
	}
	c, err := cid.Cast(raw[1:])
	if err != nil {
		return err
	}
	l.Cid = c
	return CheckCID(c)
}

var (
	encoder = must(cbor.EncOptions{
		Sort:          cbor.SortLengthFirst, // DAG-CBOR's key order
		IndefLength:   cbor.IndefLengthForbidden,
		NilContainers: cbor.NilContainerAsEmpty,
	}.EncMode())
	decoder = must(cbor.DecOptions{
		DupMapKey:        cbor.DupMapKeyEnforcedAPF,
		IndefLength:      cbor.IndefLengthForbidden,
		MaxNestedLevels:  16,
		MaxArrayElements: 8192,
		MaxMapPairs:      1024,
	}.DecMode())
)

// must panics on an error that only a bug in this file can cause.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// hashLen is the length in bytes of an untruncated sha2-256 multihash.
const hashLen = 2 + sha256.Size

// CheckCID returns ErrCorrupt unless c is a CIDv1 with an untruncated sha2-256 hash. A store uses
// no other kind of CID.
func CheckCID(c cid.Cid) error {
	p := c.Prefix()
	if p.Version != 1 || p.MhType != multihash.SHA2_256 || p.MhLength != sha256.Size || len(c.Hash()) != hashLen {
		return fmt.Errorf("%w: hash kind of %s is not CIDv1 sha2-256", ErrCorrupt, c)
	}
	return nil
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
	// Encode fails only for unknown codes and wrong lengths.
	return cid.NewCidV1(codec, must(multihash.Encode(d[:], multihash.SHA2_256)))
}

func verifyBlock(c cid.Cid, data []byte) error {
	if err := CheckCID(c); err != nil {
		return err
	}
	if sha256.Sum256(data) != digestOf(c) {
		return fmt.Errorf("%w: block %s does not match its hash", chunks.ErrWrongBytes, c)
	}
	return nil
}

// encodeNode returns the deterministic DAG-CBOR encoding of a wire type, and its CID.
func encodeNode(v any, limit int) ([]byte, cid.Cid, error) {
	data, err := encoder.Marshal(v)
	if err != nil {
		return nil, cid.Undef, fmt.Errorf("encode: %w", err)
	}
	if len(data) > limit {
		return nil, cid.Undef, fmt.Errorf("%w: node of %d bytes, at most %d", ErrTooLarge, len(data), limit)
	}
	return data, cidOf(cid.DagCBOR, data), nil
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
	pack *Root
	base *Base
}

// entries returns the images that the node links to directly.
func (n rootNode) entries() []Entry {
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
func ReadRoot(c cid.Cid, data []byte) (*Root, *Base, error) {
	if len(data) > MaxRoot {
		return nil, nil, fmt.Errorf("%w: root node of %d bytes", ErrCorrupt, len(data))
	}
	if err := verifyBlock(c, data); err != nil {
		return nil, nil, err
	}
	n, err := decodeRoot(data)
	if err != nil {
		return nil, nil, fmt.Errorf("root %s: %w", c, err)
	}
	return n.pack, n.base, nil
}

func decodeRoot(data []byte) (n rootNode, err error) {
	var head struct {
		Version int    `cbor:"v"`
		Kind    string `cbor:"kind"`
	}
	if err := decodeNode(data, MaxRoot, &head); err != nil {
		return n, err
	}
	if head.Version < Version || head.Version > ServicesVersion {
		return n, fmt.Errorf("%w: format version %d, this program knows up to %d: upgrade it", ErrCorrupt, head.Version, ServicesVersion)
	}
	switch head.Kind {
	case kindPack:
		var w wireRoot
		if err := decoder.Unmarshal(data, &w); err != nil {
			return n, fmt.Errorf("%w: pack: %w", ErrCorrupt, err)
		}
		n.pack = w.toRoot()
		err = n.pack.validate()
	case kindBase:
		var w wireBase
		if err := decoder.Unmarshal(data, &w); err != nil {
			return n, fmt.Errorf("%w: base: %w", ErrCorrupt, err)
		}
		n.base = w.toBase()
		err = n.base.validate()
	default:
		err = fmt.Errorf("%w: node of kind %q", ErrCorrupt, head.Kind)
	}
	return n, err
}

func (r *Root) toWire() wireRoot {
	w := wireRoot{
		Version: r.Version, Kind: kindPack, Name: r.Name, About: r.Description, Base: link{r.Base},
		Run: r.Run, Message: r.Message, Salt: r.Salt, Source: r.Source, Author: r.Author,
	}
	if r.Parent != nil {
		w.Parent = &link{*r.Parent}
	}
	for _, e := range r.Layers {
		w.Layers = append(w.Layers, e.toWire())
	}
	return w
}

func (w wireRoot) toRoot() *Root {
	r := &Root{
		Version: w.Version, Name: w.Name, Description: w.About, Base: w.Base.Cid,
		Run: w.Run, Message: w.Message, Salt: w.Salt, Source: w.Source, Author: w.Author,
	}
	if w.Parent != nil {
		r.Parent = &w.Parent.Cid
	}
	for _, e := range w.Layers {
		r.Layers = append(r.Layers, e.toEntry())
	}
	return r
}

func (b *Base) toWire() wireBase {
	optional := func(e Entry) *wireEntry {
		if !e.Root.Defined() {
			return nil
		}
		w := e.toWire()
		return &w
	}
	return wireBase{
		Version: b.Version, Kind: kindBase, Name: b.Name, Kernel: b.Kernel.toWire(), Initrd: optional(b.Initrd),
		Modules: optional(b.Modules), Rootfs: b.Rootfs.toWire(), Packages: b.Packages, Release: b.KernelVersion,
		Arch: b.Arch, Provenance: b.Provenance, Author: b.Author,
	}
}

func (w wireBase) toBase() *Base {
	b := &Base{
		Version: w.Version, Name: w.Name, Kernel: w.Kernel.toEntry(), Rootfs: w.Rootfs.toEntry(),
		Packages: w.Packages, KernelVersion: w.Release, Arch: w.Arch, Provenance: w.Provenance, Author: w.Author,
	}
	if w.Initrd != nil {
		b.Initrd = w.Initrd.toEntry()
	}
	if w.Modules != nil {
		b.Modules = w.Modules.toEntry()
	}
	return b
}

func (e Entry) toWire() wireEntry {
	return wireEntry{Kind: e.Kind, Root: link{e.Root}, Size: e.Size, SHA256: e.SHA256, Format: e.Format, Chunker: e.Chunker, Files: e.Files}
}

func (w wireEntry) toEntry() Entry {
	return Entry{Kind: w.Kind, Root: w.Root.Cid, Size: w.Size, SHA256: w.SHA256, Format: w.Format, Chunker: w.Chunker, Files: w.Files}
}

// signRoot returns the detached signature block of a root, and the block's CID.
func signRoot(root cid.Cid, key ed25519.PrivateKey) ([]byte, cid.Cid, error) {
	pub, ok := key.Public().(ed25519.PublicKey)
	if !ok {
		return nil, cid.Undef, errors.New("sign: not an Ed25519 key")
	}
	sig := ed25519.Sign(key, append([]byte(signatureDomain), root.Bytes()...))
	return encodeNode(wireSig{Version: Version, Kind: kindSig, Pack: link{root}, Author: pub, Sig: sig}, MaxSignature)
}

func checkSignature(block []byte, root cid.Cid, author ed25519.PublicKey) error {
	var w wireSig
	if err := decodeNode(block, MaxSignature, &w); err != nil {
		return fmt.Errorf("signature of %s: %w", root, err)
	}
	switch {
	case w.Version != Version || w.Kind != kindSig:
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
