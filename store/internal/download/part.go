package download

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/ipfs/go-cid"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/whole"
	"github.com/formthefog/formation/store/internal/chunks"
)

// Journal is the durable list of a part's leaves. The store implements it with its chunk index.
type Journal interface {
	// Replay calls found for each listed leaf.
	Replay(found func(leaf int)) error
	// Append lists durable leaves. If complete is set, it also records the image as complete.
	Append(leaves []int32, complete bool) error
	// Clear removes all leaves from the list.
	Clear() error
	// Delete removes the list and the image's record.
	Delete() error
}

// Disk contains the file operations that depend on the platform or on the store's space limit.
type Disk interface {
	Allocate(f *os.File, size int64) error
	WriteAt(f *os.File, data []byte, off int64) error
	StartWriteback(f *os.File) error
	SyncData(f *os.File) error
}

// journalBatch is the most leaves in one Journal.Append. It limits the memory of a transaction.
const journalBatch = 16384

// Image describes the file that a Part produces.
type Image struct {
	Root      cid.Cid
	Size      int64 // bytes
	SHA256    []byte
	Tree      *chunks.Tree
	PartPath  string // the file's name during the download
	FinalPath string
}

// Part is an image that is being downloaded: a preallocated file, and the set of leaves written to
// it. Its journal lists a leaf only after the leaf's data is durable.
type Part struct {
	Image
	Repeats map[int]int // the result of Tree.Repeats
	journal Journal
	disk    Disk
	file    *os.File

	mu        sync.Mutex
	have      chunks.Bitmap
	missing   int   // leaves not yet written
	bytes     int64 // bytes written
	discarded bool
	fresh     []int32 // written leaves that the journal does not list yet

	saving  sync.Mutex // held while writing the journal or closing the file
	closed  bool
	hashing sync.Mutex // held by the one goroutine that advances the hash
	hash    hash.Hash  // hash of the leaves before next
	next    int
	buf     []byte
}

// OpenPart opens or creates the file of a part. It trusts the leaves that the journal lists, and
// verifies data that was written after the last checkpoint.
func OpenPart(img Image, journal Journal, disk Disk) (*Part, error) {
	file, err := os.OpenFile(img.PartPath, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	n := img.Tree.NumLeaves()
	p := &Part{Image: img, journal: journal, disk: disk, file: file, have: chunks.NewBitmap(n), missing: n, hash: sha256.New()}
	if err := p.resumeOrAllocate(); err != nil {
		return nil, errors.Join(fmt.Errorf("part %s: %w", img.Root, err), file.Close())
	}
	p.Repeats = img.Tree.Repeats()
	return p, nil
}

func (p *Part) resumeOrAllocate() error {
	st, err := p.file.Stat()
	if err != nil {
		return err
	}
	if st.Size() == p.Size {
		if err := p.journal.Replay(func(leaf int) { p.markWritten(leaf, false) }); err != nil {
			return err
		}
		return p.recoverUnlistedLeaves()
	}
	if err := p.file.Truncate(0); err != nil {
		return err
	}
	if err := p.journal.Clear(); err != nil {
		return err
	}
	if err := p.disk.Allocate(p.file, p.Size); err != nil {
		return errors.Join(err, p.Discard()) // free the space of a partial allocation
	}
	return nil
}

// recoverUnlistedLeaves verifies the leaves that lie in written regions of the file but are not in
// the journal. After a kill all of them are valid; after a power cut only some are.
func (p *Part) recoverUnlistedLeaves() error {
	buf := make([]byte, chunks.MaxSize)
	for off := int64(0); off < p.Size; {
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
		for i := p.Tree.LeafAt(start); i < p.Tree.NumLeaves(); i++ {
			at, length := p.Tree.Span(i)
			if at >= end {
				break
			}
			if p.Has(i) {
				continue
			}
			if _, err := p.file.ReadAt(buf[:length], at); err != nil {
				return err
			}
			if sha256.Sum256(buf[:length]) == p.Tree.Digest(i) {
				p.markWritten(i, true)
			}
		}
		off = end
	}
	return nil
}

// Has reports whether leaf i is written.
func (p *Part) Has(i int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.have.Has(i)
}

// CopyBitmap returns the set of written leaves.
func (p *Part) CopyBitmap() []byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	return bytes.Clone(p.have)
}

// Progress returns the number of missing leaves and of written bytes.
func (p *Part) Progress() (missing int, inPlace int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.missing, p.bytes
}

// markWritten records a leaf and reports whether it was new. A fresh leaf is not in the journal.
func (p *Part) markWritten(i int, fresh bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.have.Has(i) {
		return false
	}
	_, length := p.Tree.Span(i)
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
func (p *Part) Put(i int, data []byte) (added bool, err error) {
	if sha256.Sum256(data) != p.Tree.Digest(i) {
		return false, fmt.Errorf("%w: leaf %d of %s", chunks.ErrWrongBytes, i, p.Root)
	}
	return p.putVerified(i, data)
}

// putVerified is Put for data whose hash the caller has verified.
func (p *Part) putVerified(i int, data []byte) (added bool, err error) {
	off, length := p.Tree.Span(i)
	if int64(len(data)) != length {
		return false, fmt.Errorf("%w: leaf %d of %s has %d bytes", chunks.ErrCorrupt, i, p.Root, len(data))
	}
	if p.Has(i) {
		return false, nil
	}
	if err := p.disk.WriteAt(p.file, data, off); err != nil {
		return false, fmt.Errorf("write %s: %w", p.Root, err)
	}
	return p.markWritten(i, true), nil
}

// tryAdvanceHash extends the whole-file hash over the written leaves, unless another goroutine is
// doing so. data is the content of leaf i, which saves reading that leaf back.
func (p *Part) tryAdvanceHash(i int, data []byte) error {
	if !p.hashing.TryLock() {
		return nil
	}
	defer p.hashing.Unlock()
	return p.advanceHash(i, data)
}

// advanceHash requires p.hashing to be locked.
func (p *Part) advanceHash(i int, data []byte) error {
	for p.next < p.Tree.NumLeaves() && p.Has(p.next) {
		if p.next == i && data != nil {
			p.hash.Write(data)
			p.next++
			continue
		}
		off, length := p.Tree.Span(p.next)
		if p.buf == nil {
			p.buf = make([]byte, chunks.MaxSize)
		}
		if _, err := p.file.ReadAt(p.buf[:length], off); err != nil {
			return fmt.Errorf("read %s: %w", p.Root, err)
		}
		p.hash.Write(p.buf[:length])
		p.next++
	}
	return nil
}

// startWriteback starts flushing new leaves to shorten the next sync. It guarantees no durability.
func (p *Part) startWriteback() error {
	p.saving.Lock()
	defer p.saving.Unlock()
	p.mu.Lock()
	fresh := len(p.fresh)
	p.mu.Unlock()
	if fresh == 0 || p.closed {
		return nil
	}
	if err := p.disk.StartWriteback(p.file); err != nil {
		return fmt.Errorf("write back %s: %w", p.Root, err)
	}
	return nil
}

// saveCheckpoint makes the new leaves durable, and then lists them in the journal.
func (p *Part) saveCheckpoint() error {
	p.saving.Lock()
	defer p.saving.Unlock()
	p.mu.Lock()
	fresh := p.fresh
	p.fresh = nil
	p.mu.Unlock()
	if len(fresh) == 0 || p.closed {
		return nil
	}
	if err := p.disk.SyncData(p.file); err != nil {
		return fmt.Errorf("sync %s: %w", p.Root, err)
	}
	for batch := range slices.Chunk(fresh, journalBatch) {
		if err := p.journal.Append(batch, false); err != nil {
			return err
		}
	}
	return nil
}

// Finish turns a complete part into an image. If the chunks are valid but the file's SHA-256 is not
// the declared one, it discards the part and returns ErrCorrupt.
func (p *Part) Finish() error {
	sum, err := p.fileHash()
	if err != nil {
		return err
	}
	if !bytes.Equal(sum, p.SHA256) {
		return errors.Join(fmt.Errorf("%w: the SHA-256 of image %s differs from the declared one", chunks.ErrCorrupt, p.Root), p.Discard())
	}
	return p.commit()
}

// fileHash waits for other hashers and returns the SHA-256 of the file, or ErrIncomplete.
func (p *Part) fileHash() ([]byte, error) {
	p.hashing.Lock()
	defer p.hashing.Unlock()
	if err := p.advanceHash(-1, nil); err != nil {
		return nil, err
	}
	if p.next != p.Tree.NumLeaves() {
		return nil, fmt.Errorf("image %s: %w", p.Root, chunks.ErrIncomplete)
	}
	return p.hash.Sum(nil), nil
}

// commit durably gives the file its final name, and records the image as complete.
func (p *Part) commit() error {
	p.saving.Lock()
	defer p.saving.Unlock()
	if err := p.renameDurably(); err != nil {
		return fmt.Errorf("image %s: %w", p.Root, err)
	}
	for {
		fresh := p.takeFresh(journalBatch)
		last := len(fresh) < journalBatch
		if err := p.journal.Append(fresh, last); err != nil || last {
			return err
		}
	}
}

func (p *Part) renameDurably() error {
	if err := p.file.Chmod(0o444); err != nil {
		return err
	}
	if err := p.file.Sync(); err != nil {
		return err
	}
	if err := os.Rename(p.PartPath, p.FinalPath); err != nil {
		return err
	}
	return whole.SyncDir(filepath.Dir(p.FinalPath))
}

// takeFresh removes and returns up to n leaves that the journal does not list yet.
func (p *Part) takeFresh(n int) []int32 {
	p.mu.Lock()
	defer p.mu.Unlock()
	fresh := p.fresh[:min(n, len(p.fresh))]
	p.fresh = p.fresh[len(fresh):]
	return fresh
}

// Discard deletes the part's file and journal. Later calls do nothing.
func (p *Part) Discard() error {
	p.mu.Lock()
	again := p.discarded
	p.fresh, p.discarded = nil, true
	p.mu.Unlock()
	if again {
		return nil
	}
	return errors.Join(p.journal.Delete(), os.Remove(p.PartPath))
}

// Close saves the progress and closes the file. It discards an empty part, which only uses space.
func (p *Part) Close() error {
	err := p.saveCheckpoint()
	if _, inPlace := p.Progress(); inPlace == 0 {
		err = errors.Join(err, p.Discard())
	}
	p.saving.Lock()
	defer p.saving.Unlock()
	p.closed = true
	return errors.Join(err, p.file.Close())
}
