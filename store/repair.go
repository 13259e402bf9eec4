package store

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/ipfs/go-cid"
	bolt "go.etcd.io/bbolt"

	"github.com/formthefog/formation/internal/boltfile"
	"github.com/formthefog/formation/store/rootnode"
)

// Repairs describes the damage that Open has found. Each text names a file, and has the next step after "; ".
func (s *Store) Repairs() []string { return s.repairs }

func (s *Store) noteRepair(format string, args ...any) {
	s.repairs = append(s.repairs, fmt.Sprintf(format, args...))
}

// openIndex opens the database. If the database is damaged or gone, openIndex begins a new one with the second copy of
// the catalogue; adoptImages then adds the images.
func (s *Store) openIndex() error {
	var salvaged catalogue
	var isNew, hasCopy bool
	prepare := func(tx *bolt.Tx) (err error) {
		isNew = tx.Bucket(bImages) == nil
		saved, err := s.loadCatalogue()
		hasCopy = err == nil
		if errors.Is(err, ErrCorrupt) {
			s.log.Warn("the second copy of the list of packs was damaged, and is written again", "file", s.cataloguePath())
		} else if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		c, damage := listCatalogue(tx)
		c.merge(salvaged)
		c.merge(saved)
		if damage = cmp.Or(damage, checkIndex(tx)); damage != nil {
			salvaged = c
			return fmt.Errorf("%w (%w)", boltfile.ErrDamaged, damage)
		}
		for _, name := range allBuckets {
			if _, err := tx.CreateBucketIfNotExists(name); err != nil {
				return err
			}
		}
		return errors.Join(c.putMissing(tx), s.saveCatalogue(c))
	}
	var damage error
	err := s.db.open(prepare)
	if errors.Is(err, boltfile.ErrDamaged) {
		damage, err = err, s.db.open(prepare)
	}
	if err != nil || !isNew {
		return err
	}
	images, err := s.listImageFiles()
	if err != nil || damage == nil && !hasCopy && len(images) == 0 { // a new store
		return err
	}
	cause := cmp.Or(damage, errors.New("the database was empty or missing"))
	if hasCopy {
		s.noteRepair("the index %s was rebuilt, and no pack is lost: %v; check the disk", s.db.path, cause)
	} else {
		s.noteRepair("the index %s was rebuilt with all layers, but may lack packs: %v; check the disk, and build or fetch missing packs again", s.db.path, cause)
	}
	return nil
}

// checkIndex returns ErrCorrupt if a node or the record of an image has changed. Chunks are verified when they are read.
func checkIndex(tx *bolt.Tx) error {
	if first, _ := tx.Cursor().First(); first == nil {
		return nil // a new database
	}
	err := tx.ForEach(func(name []byte, b *bolt.Bucket) error {
		if b == nil {
			return corruptf("%q is not a bucket", name)
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, name := range [][]byte{bNodes, bImages, bByRoot, bLeaves} {
		if tx.Bucket(name) == nil {
			return corruptf("it lacks its %s", name)
		}
	}
	err = tx.Bucket(bNodes).ForEach(func(k, v []byte) error {
		if sum := sha256.Sum256(v); !bytes.Equal(k, sum[:]) {
			return corruptf("a block does not match its hash")
		}
		return nil
	})
	if err != nil {
		return err
	}
	return tx.Bucket(bImages).ForEach(func(k, v []byte) error {
		var r imageRecord
		if len(k) != 4 || decoder.Unmarshal(v, &r) != nil || !bytes.Equal(tx.Bucket(bByRoot).Get(r.Root), k) {
			return corruptf("the record of an image is invalid")
		}
		_, err := r.toEntry()
		return err
	})
}

// listImageFiles returns the entry roots that have a complete image file.
func (s *Store) listImageFiles() (roots []cid.Cid, err error) {
	files, err := os.ReadDir(filepath.Join(s.cfg.Dir, "images"))
	for _, f := range files {
		if root, ok := rootOfImageFile(f.Name()); ok {
			roots = append(roots, root)
		}
	}
	return roots, err
}

func rootOfImageFile(name string) (cid.Cid, bool) {
	text, isImage := strings.CutSuffix(name, ".img")
	if !isImage {
		return cid.Undef, false
	}
	root, err := cid.Decode(text)
	return root, err == nil && root.String() == text
}

// adoptImages indexes the image files that have no record. A file that has changed gets the name of its new content,
// so that a fetch can still copy its intact chunks. Only GC deletes an image.
func (s *Store) adoptImages() error {
	roots, err := s.listImageFiles()
	if err != nil {
		return err
	}
	var unknown []cid.Cid
	err = s.db.View(func(tx *bolt.Tx) error {
		for _, root := range roots {
			if tx.Bucket(bByRoot).Get(root.Bytes()) == nil {
				unknown = append(unknown, root)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, root := range unknown {
		// Another process may adopt the same file.
		if err := s.adoptImage(root); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

func (s *Store) adoptImage(root cid.Cid) error {
	path := s.imagePath(root)
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	var e rootnode.Entry
	if info.Size() == 0 {
		err = os.Remove(path)
	} else {
		e, err = s.AddImage(s.ctx, path, "layer", "raw") // packs have their own words for the kind and the format
	}
	if err == nil && e.Root != root {
		s.noteLostImage(path, "was damaged")
	}
	return err
}

func (s *Store) noteLostImage(path, how string) {
	s.noteRepair("the layer %s %s; check the disk, and build or ship its pack again unless another node has it", path, how)
}

// checkImageFile reports whether the file of a complete image is as it was recorded. It reads the file only if something
// has written to it since.
func (s *Store) checkImageFile(r imageRecord, e rootnode.Entry) (bool, error) {
	path := s.imagePath(e.Root)
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		s.noteLostImage(path, "is gone")
		return false, nil
	case err != nil || info.Size() != r.Size:
		return false, err
	case info.ModTime().UnixNano() == r.Modified:
		return true, nil
	case r.Modified != 0:
		if err := s.verifyImage(s.ctx, e); errors.Is(err, ErrCorrupt) {
			return false, nil
		} else if err != nil {
			return false, err
		}
	}
	return true, s.db.Update(func(tx *bolt.Tx) error { return s.putCompleteImage(tx, &r) })
}

// putCompleteImage records an image whose file has its final name and content.
func (s *Store) putCompleteImage(tx *bolt.Tx, r *imageRecord) error {
	e, err := r.toEntry()
	if err != nil {
		return err
	}
	info, err := os.Stat(s.imagePath(e.Root))
	if err != nil {
		return err
	}
	r.Whole, r.Modified = true, info.ModTime().UnixNano()
	return putImage(tx, r)
}
