package store

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/store/rootnode"
)

// carHeader is the first section of a CAR v1.
type carHeader struct {
	Roots   []link `cbor:"roots"`
	Version uint64 `cbor:"version"`
}

const (
	maxCarHeader  = 4 << 10
	maxSignatures = 16 // signature blocks kept during an import
)

// ExportOption is an option of Export.
type ExportOption func(*exportOptions)

type exportOptions struct{ noBase, forIPFS, packages bool }

func newExportOptions(opts []ExportOption) (o exportOptions) {
	for _, opt := range opts {
		opt(&o)
	}
	return o
}

// ForIPFS makes the file's root the IPFS root, which links to exactly the blocks of the file. IPFS
// can then pin all of them. The first two releases cannot import such a file.
func ForIPFS() ExportOption { return func(o *exportOptions) { o.forIPFS = true } }

// WithoutBase omits the base's images, but not its root node. The importing store must already have
// those images.
func WithoutBase() ExportOption { return func(o *exportOptions) { o.noBase = true } }

// WithPackages adds the kept packages, which a rebuild of the pack needs. If the store lacks them,
// Export returns ErrNoPackages before it writes anything.
func WithPackages() ExportOption { return func(o *exportOptions) { o.packages = true } }

// Export writes a pack with its base, or a base, as a CAR v1 whose only root is c, or its IPFS root.
// Each block appears once, in this order: root node, signature, the base's node and signature, then
// each image's interior nodes and leaves. It returns ErrNotFound or ErrIncomplete if data is missing.
func (s *Store) Export(ctx context.Context, c cid.Cid, w io.Writer, opts ...ExportOption) error {
	if err := s.exportCAR(ctx, c, w, newExportOptions(opts)); err != nil {
		return fmt.Errorf("export %s: %w", c, err)
	}
	return nil
}

func (s *Store) exportCAR(ctx context.Context, c cid.Cid, w io.Writer, o exportOptions) error {
	roots, entries, err := s.exportedParts(c, o)
	var packages []keptImage
	if err == nil && o.packages {
		packages, err = s.listPackages(c)
	}
	if err != nil {
		return err
	}
	out := &carWriter{w: bufio.NewWriterSize(w, 256<<10), seen: map[digest]bool{}}
	codec := uint64(cid.DagCBOR)
	if o.forIPFS {
		codec, err = cid.Raw, out.writeIPFSRoot(roots, entries, packages)
	} else {
		err = out.writeHeader(c)
	}
	if err != nil {
		return err
	}
	for _, r := range roots {
		if err := out.writeRoot(r, codec); err != nil {
			return err
		}
	}
	for _, e := range entries {
		if err := s.exportImage(ctx, out, e); err != nil {
			return fmt.Errorf("image %s: %w", e.Root, err)
		}
	}
	for _, p := range packages {
		if !o.forIPFS { // an IPFS root lists them itself
			if err := out.writePackagesNode(p); err != nil {
				return err
			}
		}
		if err := s.exportImage(ctx, out, p.Image.Entry()); err != nil {
			return fmt.Errorf("packages %s: %w", p.Image.Root, err)
		}
	}
	return out.w.Flush()
}

// exportedParts returns the verified root node of c, then that of a pack's base, and the images to export.
func (s *Store) exportedParts(c cid.Cid, o exportOptions) (roots []signedNode, entries []rootnode.Entry, err error) {
	r, n, err := s.loadVerifiedRoot(c)
	if err != nil {
		return nil, nil, err
	}
	if n.pack == nil {
		return []signedNode{r}, n.entries(), nil
	}
	base, _, err := s.loadVerifiedRoot(n.pack.Base)
	entries = n.entries()
	if err == nil && !o.noBase {
		entries, err = s.allEntries(n)
	}
	return []signedNode{r, base}, entries, err
}

func (s *Store) exportImage(ctx context.Context, out *carWriter, e rootnode.Entry) error {
	path, err := s.Path(e)
	if err != nil {
		return err
	}
	t, err := readTree(e, func(c cid.Cid) ([]byte, error) {
		data, err := s.readNode(c)
		if err != nil {
			return nil, err
		}
		return data, out.writeBlock(c, data)
	})
	if err != nil {
		return err
	}
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	buf := make([]byte, MaxChunk)
	for i := range t.NumLeaves() {
		if err := ctx.Err(); err != nil {
			return err
		}
		off, length := t.Span(i)
		if _, err := f.ReadAt(buf[:length], off); err != nil {
			return err
		}
		c := t.LeafCID(i)
		if err := verifyBlock(c, buf[:length]); err != nil {
			return err
		}
		if err := out.writeBlock(c, buf[:length]); err != nil {
			return err
		}
	}
	return nil
}

type carWriter struct {
	w    *bufio.Writer
	seen map[digest]bool
}

func (o *carWriter) writeHeader(root cid.Cid) error {
	data, err := encoder.Marshal(carHeader{Roots: []link{{Cid: root}}, Version: 1})
	if err != nil {
		return err
	}
	return o.writeSection(data)
}

// writeIPFSRoot writes the header and the first block.
func (o *carWriter) writeIPFSRoot(roots []signedNode, entries []rootnode.Entry, packages []keptImage) error {
	data, root, err := encodeIPFSRoot(roots, entries, packages)
	if err == nil {
		err = o.writeHeader(root)
	}
	if err != nil {
		return err
	}
	return o.writeBlock(root, data)
}

func (o *carWriter) writeRoot(r signedNode, codec uint64) error {
	if err := o.writeBlock(withCodec(codec, r.cid), r.data); err != nil {
		return err
	}
	return o.writeBlock(withCodec(codec, r.sig), r.sigBlock)
}

func (o *carWriter) writeBlock(c cid.Cid, data []byte) error {
	if o.seen[digestOf(c)] {
		return nil
	}
	o.seen[digestOf(c)] = true
	return o.writeSection(c.Bytes(), data)
}

func (o *carWriter) writeSection(pieces ...[]byte) error {
	n := 0
	for _, b := range pieces {
		n += len(b)
	}
	if _, err := o.w.Write(binary.AppendUvarint(nil, uint64(n))); err != nil {
		return err
	}
	for _, b := range pieces {
		if _, err := o.w.Write(b); err != nil {
			return err
		}
	}
	return nil
}

// Import reads a CAR v1 with one root, in any block order, and stores and pins all of it or
// nothing. The root is a pack or base, or its IPFS root, and Import returns the CID of that pack or
// base. It verifies every block against its CID and makes the same checks as Fetch. An
// io.ReaderAt, such as a file, is read from its start and needs no temporary copy. Errors include
// ErrCorrupt, ErrTooLarge and ErrIncomplete.
func (s *Store) Import(ctx context.Context, r io.Reader) (cid.Cid, error) {
	c, err := s.importCAR(ctx, r)
	if err != nil {
		return cid.Undef, fmt.Errorf("import: %w", err)
	}
	return c, nil
}

func (s *Store) importCAR(ctx context.Context, r io.Reader) (cid.Cid, error) {
	at, seekable := r.(io.ReaderAt)
	if seekable && !isPipe(at) {
		r = io.NewSectionReader(at, 0, 1<<62)
	} else {
		tmp, err := os.CreateTemp(filepath.Join(s.cfg.Dir, "images"), "import-*.tmp")
		if err != nil {
			return cid.Undef, err
		}
		defer os.Remove(tmp.Name())
		defer tmp.Close()
		at, r = tmp, io.TeeReader(r, tmp)
	}
	car, err := readCAR(ctxReader{ctx, r}, s.cfg.MaxPack)
	if err != nil {
		return cid.Undef, err
	}
	car.at = at
	if err := car.followIPFSRoot(); err != nil {
		return cid.Undef, err
	}
	return car.root, s.storeCAR(ctx, car)
}

// isPipe reports whether a file, such as standard input, can be read only in order.
func isPipe(f io.ReaderAt) bool {
	_, err := f.ReadAt(make([]byte, 1), 0)
	return errors.Is(err, syscall.ESPIPE)
}

// carIndex locates the blocks of a CAR. Every indexed block matched its CID.
type carIndex struct {
	at         io.ReaderAt
	root       cid.Cid
	packages   []keptImage
	blocks     map[digest]location
	signatures map[cid.Cid][]byte // signature blocks, by the root that they sign
	ipfs       *wireIPFSRoot      // nil if the file's root is the pack itself
}

// followIPFSRoot replaces an IPFS root with the pack that it links to.
func (x *carIndex) followIPFSRoot() error {
	data, err := x.readBlock(digestOf(x.root), nil)
	if errors.Is(err, ErrNotFound) {
		return nil // the store may have the pack
	}
	if err == nil {
		x.ipfs, err = decodeIPFSRoot(data)
	}
	if err != nil {
		return fmt.Errorf("root %s: %w", x.root, err)
	}
	if x.ipfs != nil {
		x.root, x.packages = x.ipfs.pack(), x.ipfs.Packages
	}
	return nil
}

func readCAR(r io.Reader, limit int64) (*carIndex, error) {
	in := &carReader{r: bufio.NewReaderSize(r, 256<<10)}
	head, err := in.nextSection(maxCarHeader)
	if err != nil {
		return nil, carError(err)
	}
	var h carHeader
	if err := decodeNode(head, maxCarHeader, &h); err != nil {
		return nil, fmt.Errorf("CAR header: %w", err)
	}
	if h.Version != 1 || len(h.Roots) != 1 {
		return nil, fmt.Errorf("%w: CAR has version %d and %d roots; only version 1 with one root is supported", ErrCorrupt, h.Version, len(h.Roots))
	}
	x := &carIndex{root: h.Roots[0].Cid, blocks: map[digest]location{}, signatures: map[cid.Cid][]byte{}}
	for {
		sec, err := in.nextSection(MaxChunk + 64)
		if errors.Is(err, io.EOF) {
			return x, nil
		}
		if err != nil {
			return nil, carError(err)
		}
		if in.pos > limit+limit/8+(64<<20) {
			return nil, fmt.Errorf("%w: CAR of more than %d bytes", ErrTooLarge, in.pos)
		}
		n, c, err := cid.CidFromBytes(sec)
		if err != nil {
			return nil, carError(err)
		}
		if err := verifyBlock(c, sec[n:]); err != nil {
			return nil, err
		}
		x.addBlock(c, sec[n:], in.pos-int64(len(sec)-n))
	}
}

func carError(err error) error {
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return fmt.Errorf("%w: truncated or invalid CAR: %w", ErrCorrupt, err)
}

func (x *carIndex) addBlock(c cid.Cid, data []byte, off int64) {
	x.blocks[digestOf(c)] = location{off: off, length: int64(len(data))}
	x.notePackages(c, data)
	if c.Type() != cid.DagCBOR || len(data) > MaxSignature || len(x.signatures) >= maxSignatures {
		return
	}
	var w wireSig
	if decodeNode(data, MaxSignature, &w) == nil && w.Kind == kindSig {
		x.signatures[w.Pack.Cid] = bytes.Clone(data)
	}
}

func (x *carIndex) readBlock(d digest, buf []byte) ([]byte, error) {
	l, ok := x.blocks[d]
	if !ok {
		return nil, ErrNotFound
	}
	if int64(cap(buf)) < l.length {
		buf = make([]byte, l.length)
	}
	buf = buf[:l.length]
	_, err := x.at.ReadAt(buf, l.off)
	return buf, err
}

func (x *carIndex) readWanted(w wantedBlock) ([]byte, error) {
	if !w.seal {
		return x.readBlock(digestOf(w.cid), nil)
	}
	if x.ipfs != nil {
		c, err := x.ipfs.locate(w)
		if err != nil {
			return nil, err
		}
		return x.readBlock(digestOf(c), nil)
	}
	if seal, ok := x.signatures[w.cid]; ok {
		return seal, nil
	}
	return nil, ErrNotFound
}

type carReader struct {
	r   *bufio.Reader
	pos int64
	buf []byte
}

// nextSection's result is valid until the next call. It returns io.EOF only between sections.
func (c *carReader) nextSection(limit int) ([]byte, error) {
	n, size, err := c.readUvarint()
	if err != nil {
		return nil, err
	}
	if n == 0 || n > uint64(limit) {
		return nil, fmt.Errorf("section of %d bytes", n)
	}
	if uint64(cap(c.buf)) < n {
		c.buf = make([]byte, n)
	}
	if _, err := io.ReadFull(c.r, c.buf[:n]); err != nil {
		return nil, errors.Join(io.ErrUnexpectedEOF, ignoreEOF(err))
	}
	c.pos += int64(size) + int64(n)
	return c.buf[:n], nil
}

func (c *carReader) readUvarint() (v uint64, size int, err error) {
	for shift := 0; shift < 35; shift += 7 {
		b, err := c.r.ReadByte()
		if err != nil {
			if size > 0 {
				return 0, 0, errors.Join(io.ErrUnexpectedEOF, ignoreEOF(err))
			}
			return 0, 0, err
		}
		size++
		v |= uint64(b&0x7f) << shift
		if b < 0x80 {
			return v, size, nil
		}
	}
	return 0, 0, errors.New("length of a section is too long")
}

// ignoreEOF drops EOF errors, so that a truncated file is not mistaken for a complete one.
func ignoreEOF(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return nil
	}
	return err
}
