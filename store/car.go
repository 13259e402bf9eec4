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

	"github.com/ipfs/go-cid"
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

type exportOptions struct{ noBase bool }

// WithoutBase omits the base's images, but not its root node. The importing store must already have
// those images.
func WithoutBase() ExportOption { return func(o *exportOptions) { o.noBase = true } }

// Export writes a pack with its base, or a base, as a CAR v1 with c as its only root. Each block
// appears once, in this order: root node, signature, the base's node and signature, interior nodes,
// leaves. It returns ErrNotFound or ErrIncomplete if data is missing.
func (s *Store) Export(ctx context.Context, c cid.Cid, w io.Writer, opts ...ExportOption) error {
	var o exportOptions
	for _, opt := range opts {
		opt(&o)
	}
	if err := s.exportCAR(ctx, c, w, o); err != nil {
		return fmt.Errorf("export %s: %w", c, err)
	}
	return nil
}

func (s *Store) exportCAR(ctx context.Context, c cid.Cid, w io.Writer, o exportOptions) error {
	n, err := s.loadRoot(c)
	if err != nil {
		return err
	}
	out := &carWriter{w: bufio.NewWriterSize(w, 256<<10), seen: map[digest]bool{}}
	if err := out.writeHeader(c); err != nil {
		return err
	}
	entries := n.entries()
	if err := s.exportRoot(out, c); err != nil {
		return err
	}
	if n.pack != nil {
		if err := s.exportRoot(out, n.pack.Base); err != nil {
			return err
		}
		if !o.noBase {
			if entries, err = s.allEntries(n); err != nil {
				return err
			}
		}
	}
	for _, e := range entries {
		if err := s.exportImage(ctx, out, e); err != nil {
			return fmt.Errorf("image %s: %w", e.Root, err)
		}
	}
	return out.w.Flush()
}

func (s *Store) exportRoot(out *carWriter, c cid.Cid) error {
	r, n, err := s.loadSignedRoot(c)
	if err != nil {
		return err
	}
	if err := checkSignature(r.sigBlock, c, n.author()); err != nil {
		return err
	}
	if err := out.writeBlock(c, r.data); err != nil {
		return err
	}
	return out.writeBlock(r.sig, r.sigBlock)
}

func (s *Store) exportImage(ctx context.Context, out *carWriter, e Entry) error {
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
	data, err := encoder.Marshal(carHeader{Roots: []link{{root}}, Version: 1})
	if err != nil {
		return err
	}
	return o.writeSection(data)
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
// nothing. It verifies every block against its CID and makes the same checks as Fetch. An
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
	if seekable {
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
	return car.root, s.storeCAR(ctx, car)
}

// carIndex locates the blocks of a CAR. Every indexed block matched its CID.
type carIndex struct {
	at         io.ReaderAt
	root       cid.Cid
	blocks     map[digest]location
	signatures map[cid.Cid][]byte // signature blocks, by the root that they sign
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
