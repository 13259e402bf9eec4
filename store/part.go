package store

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/ipfs/go-cid"
	bolt "go.etcd.io/bbolt"
	"golang.org/x/sys/unix"
)

// Bitmap is a set of leaves, least significant bit first.
type Bitmap []byte

func NewBitmap(n int) Bitmap    { return make(Bitmap, (n+7)/8) }
func (b Bitmap) Has(i int) bool { return i/8 < len(b) && b[i/8]>>(i%8)&1 == 1 }
func (b Bitmap) Set(i int)      { b[i/8] |= 1 << (i % 8) }

// Part is an image that is being downloaded: a preallocated file, and the set of leaves written to
// it. Its journal lists a leaf only after the leaf's data is durable.
type part struct {
	s      *Store
	entry  Entry
	record imageRecord
	tree   *tree
	file   *os.File

	mu        sync.Mutex
	have      Bitmap
	missing   int     // leaves not yet written
	bytes     int64   // bytes written
	discarded bool    // discarded
	fresh     []int32 // written leaves that the journal does not list yet

	release sync.Once
	claimed func()
	repeats map[int]int // see Repeats

	saving  sync.Mutex // held while writing the journal or closing the file
	closed  bool
	hashing sync.Mutex // held by the one goroutine that advances the hash
	whole   hash.Hash  // hash of the leaves before next
	next    int
	buf     []byte
}

// OpenPart opens or creates the file of a part. It trusts the leaves that the journal lists, and
// verifies data that was written after the last checkpoint.
func (s *Store) openPart(e Entry, t *tree) (*part, error) {
	p := &part{s: s, entry: e, tree: t, have: NewBitmap(t.NumLeaves()), missing: t.NumLeaves(), whole: sha256.New()}
	var err error
	if p.record, err = s.putPartRecord(e); err != nil {
		return nil, err
	}
	p.file, err = os.OpenFile(s.partPath(e.Root), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if err := p.resumeOrAllocate(); err != nil {
		return nil, errors.Join(fmt.Errorf("part %s: %w", e.Root, err), p.file.Close())
	}
	p.repeats = t.Repeats()
	return p, nil
}

// putPartRecord records a partial image. An existing record keeps its id, and so its journal.
func (s *Store) putPartRecord(e Entry) (r imageRecord, err error) {
	err = s.db.Update(func(tx *bolt.Tx) error {
		r, err = imageOf(tx, e.Root)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return err
		}
		r = imageRecord{
			Root: e.Root.Bytes(), Size: e.Size, SHA256: e.SHA256, Kind: e.Kind, Format: e.Format,
			Chunker: e.Chunker, Added: time.Now().Unix(), id: r.id, existed: r.id != 0,
		}
		return putImage(tx, &r)
	})
	return r, err
}

func (p *part) resumeOrAllocate() error {
	st, err := p.file.Stat()
	if err != nil {
		return err
	}
	if st.Size() == p.entry.Size {
		if err := p.readJournal(); err != nil {
			return err
		}
		return p.recoverUnlistedLeaves()
	}
	if err := p.file.Truncate(0); err != nil {
		return err
	}
	if p.record.existed {
		if err := p.forgetJournal(); err != nil {
			return err
		}
	}
	if err := p.allocate(); err != nil {
		return errors.Join(err, p.Discard()) // free the space of a partial allocation
	}
	return nil
}

func (p *part) allocate() error {
	if err := p.s.checkSpace(p.entry.Size); err != nil {
		return err
	}
	if err := p.s.disk.allocate(p.file, p.entry.Size); err != nil {
		return fmt.Errorf("allocate %d bytes: %w", p.entry.Size, wrapNoSpace(err))
	}
	return nil
}

func (p *part) forgetJournal() error {
	return p.s.db.Update(func(tx *bolt.Tx) error {
		b := tx.Bucket(bLeaves)
		for i := range p.tree.NumLeaves() {
			if err := b.Delete(leafKey(p.tree.Digest(i), p.record.id)); err != nil {
				return err
			}
		}
		return nil
	})
}

func (p *part) readJournal() error {
	return p.s.db.View(func(tx *bolt.Tx) error {
		for i := range p.tree.NumLeaves() {
			off, length := p.tree.Span(i)
			if l, ok := findLeafInImage(tx, p.tree.Digest(i), p.record.id); ok && l.off == off && l.length == length {
				p.markWritten(i, false)
			}
		}
		return nil
	})
}

// recoverUnlistedLeaves verifies the leaves that lie in written regions of the file but are not in
// the journal. After a kill all of them are valid; after a power cut only some are.
func (p *part) recoverUnlistedLeaves() error {
	buf := make([]byte, MaxChunk)
	for off := int64(0); off < p.entry.Size; {
		start, err := unix.Seek(int(p.file.Fd()), off, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("seek: %w", err)
		}
		end, err := unix.Seek(int(p.file.Fd()), start, unix.SEEK_HOLE)
		if err != nil {
			return fmt.Errorf("seek: %w", err)
		}
		for i := p.tree.LeafAt(start); i < p.tree.NumLeaves(); i++ {
			at, length := p.tree.Span(i)
			if at >= end {
				break
			}
			if p.Has(i) {
				continue
			}
			if _, err := p.file.ReadAt(buf[:length], at); err != nil {
				return err
			}
			if sha256.Sum256(buf[:length]) == p.tree.Digest(i) {
				p.markWritten(i, true)
			}
		}
		off = end
	}
	return nil
}

func (p *part) Has(i int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.have.Has(i)
}

func (p *part) CopyBitmap() []byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	return bytes.Clone(p.have)
}

func (p *part) Progress() (missing int, inPlace int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.missing, p.bytes
}

// markWritten records a leaf and reports whether it was new. A fresh leaf is not yet in the
// journal.
func (p *part) markWritten(i int, fresh bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.have.Has(i) {
		return false
	}
	_, length := p.tree.Span(i)
	p.have.Set(i)
	p.missing--
	p.bytes += length
	if fresh {
		p.fresh = append(p.fresh, int32(i))
	}
	return true
}

// Put verifies and writes a leaf. It returns ErrCorrupt if the data does not match the tree. added
// is false if the leaf was already written.
func (p *part) Put(i int, data []byte) (added bool, err error) {
	if sha256.Sum256(data) != p.tree.Digest(i) {
		return false, fmt.Errorf("%w: leaf %d of %s", errWrongBytes, i, p.entry.Root)
	}
	return p.putVerified(i, data)
}

// putVerified is Put for data whose hash the caller has verified.
func (p *part) putVerified(i int, data []byte) (added bool, err error) {
	off, length := p.tree.Span(i)
	if int64(len(data)) != length {
		return false, fmt.Errorf("%w: leaf %d of %s has %d bytes", ErrCorrupt, i, p.entry.Root, len(data))
	}
	if p.Has(i) {
		return false, nil
	}
	if _, err := p.s.disk.writeAt(p.file, data, off); err != nil {
		return false, fmt.Errorf("write %s: %w", p.entry.Root, wrapNoSpace(err))
	}
	return p.markWritten(i, true), nil
}

// tryAdvanceHash extends the whole-file hash over the written leaves, unless another goroutine is
// doing so. data is the content of leaf i, which saves reading that leaf back.
func (p *part) tryAdvanceHash(i int, data []byte) error {
	if !p.hashing.TryLock() {
		return nil
	}
	defer p.hashing.Unlock()
	return p.advanceHash(i, data)
}

// advanceHash requires p.hashing to be locked.
func (p *part) advanceHash(i int, data []byte) error {
	for p.next < p.tree.NumLeaves() && p.Has(p.next) {
		if p.next == i && data != nil {
			p.whole.Write(data)
			p.next++
			continue
		}
		off, length := p.tree.Span(p.next)
		if p.buf == nil {
			p.buf = make([]byte, MaxChunk)
		}
		if _, err := p.file.ReadAt(p.buf[:length], off); err != nil {
			return fmt.Errorf("read %s: %w", p.entry.Root, err)
		}
		p.whole.Write(p.buf[:length])
		p.next++
	}
	return nil
}

// startWriteback starts flushing new leaves to shorten the next sync. It guarantees no durability.
func (p *part) startWriteback() error {
	p.saving.Lock()
	defer p.saving.Unlock()
	p.mu.Lock()
	fresh := len(p.fresh)
	p.mu.Unlock()
	if fresh == 0 || p.closed {
		return nil
	}
	if err := startWriteback(p.file); err != nil {
		return fmt.Errorf("write back %s: %w", p.entry.Root, err)
	}
	return nil
}

// saveCheckpoint makes the new leaves durable, and then lists them in the journal.
func (p *part) saveCheckpoint() error {
	p.saving.Lock()
	defer p.saving.Unlock()
	p.mu.Lock()
	fresh := p.fresh
	p.fresh = nil
	p.mu.Unlock()
	if len(fresh) == 0 || p.closed {
		return nil
	}
	if err := syncData(p.file); err != nil {
		return fmt.Errorf("sync %s: %w", p.entry.Root, wrapNoSpace(err))
	}
	for len(fresh) > 0 {
		batch := fresh[:min(len(fresh), indexBatch)]
		fresh = fresh[len(batch):]
		if err := p.list(batch); err != nil {
			return err
		}
	}
	return nil
}

// Finish turns a complete part into an image. If the chunks are valid but the file's SHA-256 is not
// the declared one, it discards the part and returns ErrCorrupt.
func (p *part) Finish() error {
	sum, err := p.fileHash()
	if err != nil {
		return err
	}
	if !bytes.Equal(sum, p.entry.SHA256) {
		return errors.Join(fmt.Errorf("%w: the SHA-256 of image %s differs from the declared one", ErrCorrupt, p.entry.Root), p.Discard())
	}
	return p.commit()
}

// fileHash waits for other hashers and returns the SHA-256 of the file, or ErrIncomplete.
func (p *part) fileHash() ([]byte, error) {
	p.hashing.Lock()
	defer p.hashing.Unlock()
	if err := p.advanceHash(-1, nil); err != nil {
		return nil, err
	}
	if p.next != p.tree.NumLeaves() {
		return nil, fmt.Errorf("image %s: %w", p.entry.Root, ErrIncomplete)
	}
	return p.whole.Sum(nil), nil
}

// commit durably gives the file its final name, and records the image as complete.
func (p *part) commit() error {
	p.saving.Lock()
	defer p.saving.Unlock()
	if err := p.file.Chmod(0o444); err != nil {
		return fmt.Errorf("image %s: %w", p.entry.Root, err)
	}
	if err := p.file.Sync(); err != nil {
		return fmt.Errorf("image %s: %w", p.entry.Root, err)
	}
	final := p.s.imagePath(p.entry.Root)
	if err := os.Rename(p.s.partPath(p.entry.Root), final); err != nil {
		return fmt.Errorf("image %s: %w", p.entry.Root, err)
	}
	if err := syncPath(filepath.Dir(final)); err != nil {
		return fmt.Errorf("image %s: %w", p.entry.Root, err)
	}
	for {
		fresh := p.takeFresh(indexBatch)
		p.record.Whole = len(fresh) < indexBatch
		if err := p.list(fresh); err != nil {
			return err
		}
		if p.record.Whole {
			p.s.markVerified(p.record.id)
			return nil
		}
	}
}

// takeFresh removes and returns up to n leaves that the journal does not list yet.
func (p *part) takeFresh(n int) []int32 {
	p.mu.Lock()
	defer p.mu.Unlock()
	fresh := p.fresh[:min(n, len(p.fresh))]
	p.fresh = p.fresh[len(fresh):]
	return fresh
}

func (p *part) list(leaves []int32) error {
	err := p.s.db.Update(func(tx *bolt.Tx) error {
		for _, i := range leaves {
			off, length := p.tree.Span(int(i))
			if err := putLeaf(tx, p.tree.Digest(int(i)), location{p.record.id, off, length}); err != nil {
				return err
			}
		}
		if p.record.Whole {
			return putImage(tx, &p.record)
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("index %s: %w", p.entry.Root, err)
	}
	return nil
}

// Discard deletes the part's file and journal. Later calls do nothing.
func (p *part) Discard() error {
	p.mu.Lock()
	again := p.discarded
	p.fresh, p.discarded = nil, true
	p.mu.Unlock()
	if again {
		return nil
	}
	return errors.Join(p.s.deleteImageRecords(map[uint32]bool{p.record.id: true}), os.Remove(p.s.partPath(p.entry.Root)))
}

// Close saves the progress and closes the file. It discards an empty part, which only uses space.
func (p *part) Close() error {
	err := p.saveCheckpoint()
	if _, inPlace := p.Progress(); inPlace == 0 {
		err = errors.Join(err, p.Discard())
	}
	p.saving.Lock()
	defer p.saving.Unlock()
	p.closed = true
	return errors.Join(err, p.file.Close())
}

func (p *part) leafCID(i int) cid.Cid { return cidOfDigest(cid.Raw, p.tree.Digest(i)) }
