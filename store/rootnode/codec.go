package rootnode

import (
	"fmt"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/internal/dagnode"
)

// Values of a root node's "kind" key.
const (
	KindPack = "pack"
	KindBase = "base"
)

// Read verifies data against c, and returns either a pack or a base. It checks no signature.
func Read(c cid.Cid, data []byte) (*Root, *Base, error) {
	if len(data) > MaxRoot {
		return nil, nil, corruptf("root node of %d bytes", len(data))
	}
	if err := dagnode.Verify(c, data); err != nil {
		return nil, nil, err
	}
	pack, base, err := Decode(data)
	if err != nil {
		return nil, nil, fmt.Errorf("root %s: %w", c, err)
	}
	return pack, base, nil
}

// Decode is Read for data that the caller has verified.
func Decode(data []byte) (pack *Root, base *Base, err error) {
	var head struct {
		Version int    `cbor:"v"`
		Kind    string `cbor:"kind"`
	}
	if err := dagnode.Decoder.Unmarshal(data, &head); err != nil {
		return nil, nil, fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	if head.Version < Version || head.Version > ConfidentialVersion {
		return nil, nil, corruptf("format version %d, this program knows up to %d: upgrade it", head.Version, ConfidentialVersion)
	}
	switch head.Kind {
	case KindPack:
		var w wireRoot
		if err := dagnode.Decoder.Unmarshal(data, &w); err != nil {
			return nil, nil, fmt.Errorf("%w: pack: %w", ErrCorrupt, err)
		}
		pack = w.toRoot()
		err = pack.Validate()
	case KindBase:
		var w wireBase
		if err := dagnode.Decoder.Unmarshal(data, &w); err != nil {
			return nil, nil, fmt.Errorf("%w: base: %w", ErrCorrupt, err)
		}
		base = w.toBase()
		err = base.Validate()
	default:
		err = corruptf("node of kind %q", head.Kind)
	}
	if err != nil {
		return nil, nil, err
	}
	return pack, base, nil
}

// Encode returns the root node and its CID. It does not validate r.
func (r *Root) Encode() ([]byte, cid.Cid, error) { return dagnode.Encode(r.toWire(), MaxRoot) }

// Encode returns the root node and its CID. It does not validate b.
func (b *Base) Encode() ([]byte, cid.Cid, error) { return dagnode.Encode(b.toWire(), MaxRoot) }

type link = dagnode.Link

// The wire types mirror the exported types, with links in place of CIDs.
type (
	wireRoot struct {
		Version int           `cbor:"v"`
		Kind    string        `cbor:"kind"`
		Name    string        `cbor:"name"`
		About   string        `cbor:"about,omitempty"`
		Base    link          `cbor:"base"`
		Layers  []WireEntry   `cbor:"layers"`
		Run     RunConfig     `cbor:"run"`
		Parent  *link         `cbor:"parent,omitempty"`
		Message string        `cbor:"message,omitempty"`
		Salt    []byte        `cbor:"salt,omitempty"`
		Source  *SourceRecord `cbor:"source,omitempty"`
		Arch    string        `cbor:"arch,omitempty"`
		Author  []byte        `cbor:"author"`
	}
	wireBase struct {
		Version    int        `cbor:"v"`
		Kind       string     `cbor:"kind"`
		Name       string     `cbor:"name"`
		Kernel     WireEntry  `cbor:"kernel"`
		Initrd     *WireEntry `cbor:"initrd,omitempty"`
		Modules    *WireEntry `cbor:"modules,omitempty"`
		Rootfs     WireEntry  `cbor:"rootfs"`
		Packages   []string   `cbor:"packages,omitempty"`
		Release    string     `cbor:"release,omitempty"`
		Arch       string     `cbor:"arch,omitempty"`
		Provenance string     `cbor:"provenance,omitempty"`
		Firmware   *WireEntry `cbor:"firmware,omitempty"`
		Runtime    *Runtime   `cbor:"runtime,omitempty"`
		Author     []byte     `cbor:"author"`
		// Upgraded overrides Release and Packages, which then are those of Base.AsBuilt. Stored bases have
		// this layout, and their CIDs depend on it.
		Upgraded *Contents `cbor:"upgraded,omitempty"`
	}
	// WireEntry is an Entry as nodes encode it.
	WireEntry struct {
		Kind    string `cbor:"kind"`
		Root    link   `cbor:"root"`
		Size    int64  `cbor:"size"`
		SHA256  []byte `cbor:"sha256"`
		Format  string `cbor:"format"`
		Chunker string `cbor:"chunker"`
		Files   []byte `cbor:"files,omitempty"`
		Verity  []byte `cbor:"verity,omitempty"`
	}
)

func (r *Root) toWire() wireRoot {
	w := wireRoot{
		Version: r.Version, Kind: KindPack, Name: r.Name, About: r.Description, Base: link{Cid: r.Base}, Layers: lists.Map(r.Layers, Entry.Wire),
		Run: r.Run, Message: r.Message, Salt: r.Salt, Source: r.Source, Arch: r.Arch, Author: r.Author,
	}
	if r.Parent != nil {
		w.Parent = &link{Cid: *r.Parent}
	}
	return w
}

func (w wireRoot) toRoot() *Root {
	r := &Root{
		Version: w.Version, Name: w.Name, Description: w.About, Base: w.Base.Cid, Layers: lists.Map(w.Layers, WireEntry.Entry),
		Run: w.Run, Message: w.Message, Salt: w.Salt, Source: w.Source, Arch: w.Arch, Author: w.Author,
	}
	if w.Parent != nil {
		r.Parent = &w.Parent.Cid
	}
	return r
}

func (b *Base) toWire() wireBase {
	optional := func(e Entry) *WireEntry {
		if !e.Root.Defined() {
			return nil
		}
		w := e.Wire()
		return &w
	}
	w := wireBase{
		Version: b.Version, Kind: KindBase, Name: b.Name, Kernel: b.Kernel.Wire(), Initrd: optional(b.Initrd),
		Modules: optional(b.Modules), Rootfs: b.Rootfs.Wire(), Packages: b.Packages, Release: b.KernelVersion,
		Arch: b.Arch, Provenance: b.Provenance, Firmware: optional(b.Firmware), Runtime: b.Runtime, Author: b.Author,
	}
	if b.AsBuilt != nil {
		w.Upgraded, w.Release, w.Packages = &Contents{b.KernelVersion, b.Packages}, b.AsBuilt.KernelVersion, b.AsBuilt.Packages
	}
	return w
}

func (w wireBase) toBase() *Base {
	b := &Base{
		Version: w.Version, Name: w.Name, Kernel: w.Kernel.Entry(), Rootfs: w.Rootfs.Entry(),
		Packages: w.Packages, KernelVersion: w.Release, Arch: w.Arch, Provenance: w.Provenance, Runtime: w.Runtime, Author: w.Author,
	}
	if w.Upgraded != nil {
		b.AsBuilt, b.KernelVersion, b.Packages = &Contents{w.Release, w.Packages}, w.Upgraded.KernelVersion, w.Upgraded.Packages
	}
	if w.Initrd != nil {
		b.Initrd = w.Initrd.Entry()
	}
	if w.Firmware != nil {
		b.Firmware = w.Firmware.Entry()
	}
	if w.Modules != nil {
		b.Modules = w.Modules.Entry()
	}
	return b
}

// Wire returns the entry in the form that nodes encode.
func (e Entry) Wire() WireEntry {
	return WireEntry{Kind: e.Kind, Root: link{Cid: e.Root}, Size: e.Size, SHA256: e.SHA256, Format: e.Format, Chunker: e.Chunker, Files: e.Files, Verity: e.Verity}
}

// Entry is the inverse of Entry.Wire.
func (w WireEntry) Entry() Entry {
	return Entry{Kind: w.Kind, Root: w.Root.Cid, Size: w.Size, SHA256: w.SHA256, Format: w.Format, Chunker: w.Chunker, Files: w.Files, Verity: w.Verity}
}
