package store

import (
	"errors"
	"fmt"
	"sync"

	bolt "go.etcd.io/bbolt"

	"github.com/formthefog/formation/store/internal/chunks"
	"github.com/formthefog/formation/store/internal/download"
	"github.com/formthefog/formation/store/rootnode"
)

// part is a partial image together with its record. It implements the part's download.Journal.
type part struct {
	*download.Part
	s        *Store
	tree     *chunks.Tree // also set while Part is being opened
	record   imageRecord
	released sync.Once
	unlock   func() // releases the entry's lock
}

// openPart records a partial image and opens its file. An existing record keeps its id, and so its
// journal.
func (s *Store) openPart(e rootnode.Entry, t *chunks.Tree) (*part, error) {
	p := &part{s: s, tree: t}
	err := s.db.Update(func(tx *bolt.Tx) error {
		old, err := imageOf(tx, e.Root)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return err
		}
		p.record = newImageRecord(e, old.id)
		p.record.existed = old.id != 0
		return putImage(tx, &p.record)
	})
	if err != nil {
		return nil, err
	}
	img := download.Image{Root: e.Root, Size: e.Size, SHA256: e.SHA256, Tree: t, PartPath: s.partPath(e.Root), FinalPath: s.imagePath(e.Root)}
	p.Part, err = download.OpenPart(img, p, partDisk{s})
	return p, err
}

func (p *part) Replay(found func(leaf int)) error {
	return p.s.db.View(func(tx *bolt.Tx) error {
		for i := range p.tree.NumLeaves() {
			off, length := p.tree.Span(i)
			if l, ok := findLeafInImage(tx, p.tree.Digest(i), p.record.id); ok && l.off == off && l.length == length {
				found(i)
			}
		}
		return nil
	})
}

func (p *part) Append(leaves []int32, complete bool) error {
	p.record.Whole = complete
	err := p.s.db.Update(func(tx *bolt.Tx) error {
		for _, i := range leaves {
			off, length := p.tree.Span(int(i))
			if err := putLeaf(tx, p.tree.Digest(int(i)), location{p.record.id, off, length}); err != nil {
				return err
			}
		}
		if complete {
			return p.s.putCompleteImage(tx, &p.record)
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("index %s: %w", p.Root, err)
	}
	if complete {
		p.s.markVerified(p.record.id)
	}
	return nil
}

func (p *part) Clear() error {
	if !p.record.existed {
		return nil
	}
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

func (p *part) Delete() error { return p.s.deleteImageRecords(map[uint32]bool{p.record.id: true}) }

// copyLocalChunks fills in the missing leaves that exist in another image of the store, or earlier
// in this image. It returns the number of bytes copied.
func (p *part) copyLocalChunks() (int64, error) {
	type found struct {
		leaf int
		path string
		off  int64
	}
	var todo []found
	err := p.s.db.View(func(tx *bolt.Tx) error {
		paths := map[uint32]string{}
		for i := range p.tree.NumLeaves() {
			if p.Has(i) {
				continue
			}
			if first, ok := p.Repeats[i]; ok && p.Has(first) {
				off, _ := p.tree.Span(first)
				todo = append(todo, found{i, p.PartPath, off})
				continue
			}
			for _, l := range leafLocations(tx, p.tree.Digest(i)) {
				if _, ok := paths[l.image]; !ok {
					path, err := p.s.pathOf(tx, l.image)
					if err != nil {
						return err
					}
					paths[l.image] = path
				}
				todo = append(todo, found{i, paths[l.image], l.off})
				break
			}
		}
		return nil
	})
	if err != nil {
		return 0, fmt.Errorf("look for chunks: %w", err)
	}
	buf := make([]byte, MaxChunk)
	var gained int64
	for _, f := range todo {
		_, length := p.tree.Span(f.leaf)
		if err := readAt(f.path, f.off, buf[:length]); err != nil {
			p.s.log.Debug("cannot copy a chunk from a local image", "from", f.path, "err", err)
			continue
		}
		switch added, err := p.Put(f.leaf, buf[:length]); {
		case errors.Is(err, ErrCorrupt):
			p.s.log.Warn("a chunk has changed on disk", "image", f.path, "offset", f.off)
		case err != nil:
			return gained, err
		case added:
			gained += length
		}
	}
	return gained, nil
}

// releasePart closes a finished or unfinished part and unlocks its entry. Later calls do nothing.
func (s *Store) releasePart(p *part) {
	p.released.Do(func() {
		s.mu.Lock()
		delete(s.parts, p.Root)
		s.mu.Unlock()
		if err := p.Close(); err != nil {
			s.log.Error("cannot save the progress of a fetch", "entry", p.Root, "err", err)
		}
		p.unlock()
	})
}
