package series

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strconv"
	"time"

	"github.com/fxamacker/cbor/v2"
	"github.com/klauspost/compress/zstd"

	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
)

// Disk is a disk at one moment.
type Disk interface {
	Size() int64
	// MayDiffer is false only if block i is the same as in the checkpoint that Write has named.
	MayDiffer(i int64) bool
	// HasBlock is false only if block i is all zeros.
	HasBlock(i int64) bool
	// ReadBlock fills p, which has BlockSize bytes, also at the end of the disk.
	ReadBlock(i int64, p []byte) error
}

// Pack is a pack or a base. Export is called only if the previous backup lacks it.
type Pack struct {
	CID    string
	Export func(io.Writer) error
}

// Source is the content of a backup.
type Source struct {
	Name       string // of the instance
	Checkpoint string // names the content of Disks for ever
	Manifest   []byte
	Packs      []Pack          // at most two
	Disks      [diskCount]Disk // nil: the backup lacks that disk
	// Birth changes when the volumes begin empty. That is an error, unless MayBeginAnew.
	Birth        string
	MayBeginAnew bool
}

// ErrBeganAnew means that the volumes do not stem from those of the newest backup.
var ErrBeganAnew = errors.New("the replica has started without the data of its last backup")

const (
	// maxWriteTime limits a backup. abandonedAfter is the age from which a mark counts as left by a
	// crash; the difference allows for wrong clocks.
	maxWriteTime   = 72 * time.Hour
	abandonedAfter = 7 * 24 * time.Hour
	cleanUpTimeout = 10 * time.Second
)

// writerTag ends the names of a node's marks.
func writerTag(node stmt.Key) string { return "." + hex.EncodeToString(node[:8]) }

// Write adds a backup, which stores only what the newest one lacks, or with full everything. It calls
// open once, with that backup's Source.Checkpoint, or with "" if every block may differ. A node must
// not run two calls for one series at once.
func (s Series) Write(ctx context.Context, node ed25519.PrivateKey, full bool, open func(since string) (Source, error)) (b Backup, err error) {
	ctx, cancel := context.WithTimeout(ctx, maxWriteTime)
	defer cancel()
	now := time.Now()
	w := &writer{Series: s, id: newID(now), parent: &index{}, next: &index{Made: now.Unix(), node: stmt.KeyOf(node)}, objects: map[string]object{}}
	// The mark comes before the choice of a parent: see Sweep.
	w.draft = draft{Mark: w.id + writerTag(stmt.KeyOf(node)), Objects: map[string]object{}, Pages: [diskCount]map[int64]draftPage{{}, {}}}
	mark := s.path(begunFolder, w.draft.Mark)
	if err := s.Place.Put(ctx, mark, []byte(w.id)); err != nil {
		return b, fmt.Errorf("write: %w", err)
	}
	defer func() {
		if err == nil && s.DraftFile != "" {
			_ = RemoveDraft(s.DraftFile) // Prune deletes its mark, and then it does not count
		} else if MayContinue(ctx, err) {
			err = errors.Join(err, w.saveDraft(true))
			if w.draftBytes > 0 {
				return
			}
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanUpTimeout)
		defer cancel()
		// If this fails, the node's next Prune deletes the mark, or reports why it cannot.
		_ = s.Place.Delete(ctx, mark)
	}()
	if err := w.findParent(ctx, full); err != nil {
		return b, err
	}
	if err := w.loadDraft(ctx); err != nil {
		return b, fmt.Errorf("list the backups: %w", err)
	}
	from, err := open(w.parent.Checkpoint)
	if err != nil {
		return b, err
	}
	if w.parent.Disks[VolumesDisk].Size > 0 && from.Disks[VolumesDisk] != nil && from.Birth != w.parent.Birth && !from.MayBeginAnew {
		return b, ErrBeganAnew
	}
	w.puts = s.newTransfers(ctx)
	err = w.writeObjects(ctx, from)
	if err = cmp.Or(w.puts.wait(), err); err != nil {
		return b, err
	}
	plain, err := cbor.Marshal(w.next)
	if err == nil {
		_, err = decodeIndex(plain)
	}
	if err != nil {
		return b, fmt.Errorf("make the index: %w", err)
	}
	raw := s.encodeIndex(w.id, plain, node)
	if len(raw) > MaxIndex {
		return b, fmt.Errorf("the index: %w", place.ErrTooLarge)
	}
	sizes, err := s.listObjects(ctx, dataFolder, dataName)
	if err == nil {
		err = w.next.checkListed(sizes)
	}
	if err == nil {
		err = s.Place.Put(ctx, s.path(indexFolder, w.id), raw)
	}
	if err != nil {
		return b, fmt.Errorf("write the index: %w", err)
	}
	return w.next.describe(w.id), nil
}

// MayContinue reports whether a Write that returned err has left its objects for the next one. Sweep would delete them.
func MayContinue(ctx context.Context, err error) bool {
	return err != nil && (errors.Is(err, place.ErrUnavailable) || ctx.Err() != nil) && !errors.Is(context.Cause(ctx), ErrAbandoned)
}

// writer writes one backup.
type writer struct {
	Series
	id           string
	parent, next *index
	objects      map[string]object // those that next may use
	names        int               // how many were given out
	zstd         *zstd.Encoder
	puts         transfers

	draft        draft
	draftBytes   int // when it was last saved
	unsavedBytes int // stored since then

	bundle     []byte // being filled
	bundleName string
}

// findParent chooses the backup to build on, and those of its objects that are worth keeping.
func (w *writer) findParent(ctx context.Context, full bool) error {
	list, err := w.List(ctx)
	if err != nil {
		return fmt.Errorf("list the backups: %w", err)
	}
	newest := ""
	for _, b := range list {
		if b.seq > 0 {
			newest, w.next.Seq = b.ID, b.seq
		}
	}
	w.next.Seq++
	if newest == "" || full {
		return nil
	}
	parent, err := w.loadIndex(ctx, newest)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	sizes, err := w.listObjects(ctx, dataFolder, dataName)
	if err != nil {
		return fmt.Errorf("list the backups: %w", err)
	}
	w.parent = parent
	used := map[string]int64{}
	for _, d := range parent.Disks {
		for _, p := range d.Pages {
			for _, b := range p.Bundles {
				used[b.Object] += b.Bytes
			}
		}
	}
	// The blocks of a bundle that is mostly unused are stored again, so that the bundle can expire.
	for name, o := range parent.Objects { // any order: independent
		if n, isBundle := used[name]; sizes[name] == o.Size && (!isBundle || 2*n+BlockSize >= o.Size) {
			w.objects[name] = o
		}
	}
	return nil
}

func (w *writer) mayUse(names ...string) bool {
	return !slices.ContainsFunc(names, func(name string) bool { _, ok := w.objects[name]; return !ok })
}

func (w *writer) writeObjects(ctx context.Context, from Source) (err error) {
	if w.zstd, err = zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderCRC(false), zstd.WithWindowSize(BlockSize)); err != nil {
		return err
	}
	x := w.next
	x.Name, x.Checkpoint, x.Birth, x.Objects = from.Name, from.Checkpoint, from.Birth, map[string]object{}
	x.Approved = from.MayBeginAnew || w.parent.Approved && w.parent.Birth == x.Birth
	if x.Manifest, err = w.sealToOwner(from.Manifest); err != nil {
		return err
	}
	for _, p := range from.Packs {
		entry, err := w.writePack(p)
		if err != nil {
			return fmt.Errorf("store pack %s: %w", p.CID, err)
		}
		x.Packs = append(x.Packs, entry)
	}
	for n, d := range from.Disks {
		if d == nil {
			continue
		}
		if x.Disks[n], err = w.writeDisk(ctx, d, w.parent.Disks[n], w.draft.Pages[n]); err != nil {
			return err
		}
	}
	if err := w.flushBundle(); err != nil {
		return err
	}
	for _, name := range x.usedObjects() {
		x.Objects[name] = w.objects[name]
	}
	return nil
}

func (w *writer) newName() string {
	w.names++
	return w.id + "." + strconv.Itoa(w.names)
}

// putObject keeps data. The object may still be on its way when it returns.
func (w *writer) putObject(name string, data []byte) error {
	o := object{Size: int64(len(data)), Sum: sha256.Sum256(data)}
	w.objects[name], w.draft.Objects[name] = o, o
	w.unsavedBytes += len(data)
	return w.puts.start(func(ctx context.Context) error {
		if err := w.Place.Put(ctx, w.path(dataFolder, name), data); err != nil {
			return fmt.Errorf("write: %w", err)
		}
		return nil
	})
}

func (w *writer) sealToOwner(plain []byte) ([]byte, error) {
	out := bytes.NewBuffer(make([]byte, 0, len(plain)+len(plain)>>10+1<<10))
	to, err := seal.Writer(out, w.Owner)
	if err != nil {
		return nil, err
	}
	_, err = to.Write(plain)
	err = errors.Join(err, to.Close())
	return out.Bytes(), err
}

func (w *writer) putSealed(name string, plain []byte) error {
	data, err := w.sealToOwner(plain)
	if err != nil {
		return err
	}
	return w.putObject(name, data)
}

func (w *writer) writePack(p Pack) (packEntry, error) {
	for _, old := range slices.Concat(w.parent.Packs, w.draft.Packs) {
		if old.CID == p.CID && w.mayUse(old.Pieces...) {
			return old, nil
		}
	}
	stored := packEntry{CID: p.CID}
	pieces := &pieceWriter{put: func(piece []byte) error {
		name := w.newName()
		stored.Pieces = append(stored.Pieces, name)
		return w.putSealed(name, piece)
	}}
	err := p.Export(pieces)
	if err == nil && len(pieces.rest) > 0 {
		err = pieces.put(pieces.rest)
	}
	if err != nil {
		return stored, err
	}
	w.draft.Packs = append(w.draft.Packs, stored)
	return stored, w.saveDraft(false)
}

// pieceWriter cuts a stream into pieces of bundleSize.
type pieceWriter struct {
	put  func([]byte) error
	rest []byte
}

func (w *pieceWriter) Write(p []byte) (int, error) {
	for w.rest = append(w.rest, p...); len(w.rest) >= bundleSize; {
		if err := w.put(w.rest[:bundleSize]); err != nil {
			return 0, err
		}
		w.rest = append(w.rest[:0], w.rest[bundleSize:]...)
	}
	return len(p), nil
}

func (w *writer) writeDisk(ctx context.Context, from Disk, old disk, drafted map[int64]draftPage) (d disk, err error) {
	d.Size = from.Size()
	mayDiffer := from.MayDiffer
	if old.Size != d.Size || w.parent.Checkpoint == "" {
		mayDiffer = func(int64) bool { return true }
	}
	for number := int64(0); number*pageBlocks < blockCount(d.Size); number++ {
		was := page{Number: number}
		if len(old.Pages) > 0 && old.Pages[0].Number == number {
			was, old.Pages = old.Pages[0], old.Pages[1:]
		}
		differs, oldSize := mayDiffer, old.Size
		if begun, ok := drafted[number]; ok && w.mayUse(begun.Page.Object) {
			was, differs, oldSize = begun.Page, func(int64) bool { return true }, begun.DiskSize
		}
		p, err := w.writePage(ctx, from, differs, was, oldSize)
		if _, isNew := w.draft.Objects[p.Object]; err == nil && isNew {
			drafted[number] = draftPage{p, d.Size}
			err = w.saveDraft(false)
		}
		if err != nil {
			return d, err
		}
		if p.Blocks > 0 {
			d.Pages = append(d.Pages, p)
		}
	}
	return d, nil
}

// writePage returns the successor of a page of the parent, whose disk had oldSize bytes.
func (w *writer) writePage(ctx context.Context, from Disk, mayDiffer func(int64) bool, was page, oldSize int64) (page, error) {
	first := was.Number * pageBlocks
	count := min(pageBlocks, blockCount(from.Size())-first)
	isCurrent := was.Blocks == 0 || w.mayUse(was.objects()...)
	for i := int64(0); i < count && isCurrent; i++ {
		isCurrent = !mayDiffer(first + i)
	}
	if isCurrent {
		return was, ctx.Err()
	}
	before, err := w.loadPage(ctx, was, oldSize)
	if errors.Is(err, ErrDamaged) {
		mayDiffer = func(int64) bool { return true }
	} else if err != nil {
		return was, err
	}
	var entries []entry
	content, rest := make([]byte, BlockSize), before
	for n := range int(count) {
		e, had := entry{block: n}, len(rest) > 0 && rest[0].block == n
		if had {
			e, rest = rest[0], rest[1:]
		}
		i, isUsable := first+int64(n), had && w.mayUse(e.bundle)
		if had == isUsable && !mayDiffer(i) {
			if had {
				entries = append(entries, e)
			}
			continue
		}
		if !from.HasBlock(i) {
			continue
		}
		if err := errors.Join(ctx.Err(), from.ReadBlock(i, content)); err != nil {
			return was, fmt.Errorf("read the checkpoint: %w", err)
		}
		if bytes.Equal(content, zeroBlock[:]) {
			continue
		}
		if sum := sha256.Sum256(content); !isUsable || sum != e.sum {
			if e, err = w.addBlock(entry{block: n, sum: sum}, content); err != nil {
				return was, err
			}
		}
		entries = append(entries, e)
	}
	if len(entries) == 0 {
		return page{}, nil
	}
	if slices.Equal(entries, before) {
		return was, nil
	}
	plain, bundles := encodePage(entries)
	p := page{Number: was.Number, Object: w.newName(), Blocks: len(entries), Bundles: bundles}
	return p, w.putObject(p.Object, w.Key.encrypt(plain, w.path(dataFolder, p.Object)))
}

var zeroBlock [BlockSize]byte

func (w *writer) loadPage(ctx context.Context, p page, size int64) ([]entry, error) {
	if p.Blocks == 0 {
		return nil, nil
	}
	raw, err := w.getObject(ctx, p.Object, cmp.Or(w.parent.Objects[p.Object], w.draft.Objects[p.Object]))
	if err != nil {
		return nil, err
	}
	return w.openPage(raw, p, size)
}

// addBlock puts a block into the current bundle, and completes its entry.
func (w *writer) addBlock(e entry, content []byte) (entry, error) {
	if len(w.bundle) == 0 {
		w.bundleName = w.newName()
	}
	e.bundle, e.offset = w.bundleName, uint32(len(w.bundle))
	w.bundle = w.zstd.EncodeAll(content, w.bundle)
	e.length = uint32(len(w.bundle)) - e.offset
	if len(w.bundle) < bundleSize {
		return e, nil
	}
	return e, w.flushBundle()
}

func (w *writer) flushBundle() error {
	if len(w.bundle) == 0 {
		return nil
	}
	err := w.putSealed(w.bundleName, w.bundle)
	w.bundle = w.bundle[:0]
	return err
}
