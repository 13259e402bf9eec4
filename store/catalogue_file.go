package store

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"

	"github.com/fxamacker/cbor/v2"
	"github.com/ipfs/go-cid"
	bolt "go.etcd.io/bbolt"

	"github.com/formthefog/formation/internal/whole"
	"github.com/formthefog/formation/store/rootnode"
)

// catalogueName is the file with a second copy of the catalogue: its SHA-256, then the catalogue as CBOR.
const catalogueName = "catalogue"

// catalogue is the part of the database that cannot be computed from the images: roots with their nodes and
// signatures, pins, names and the records of packages. It maps buckets to their keys and values.
type catalogue map[string]map[cbor.ByteString][]byte

func (c catalogue) add(bucket, key, value []byte) {
	if c[string(bucket)] == nil {
		c[string(bucket)] = map[cbor.ByteString][]byte{}
	}
	c[string(bucket)][cbor.ByteString(key)] = bytes.Clone(value)
}

// merge adds the records of other, which replace those of c.
func (c catalogue) merge(other catalogue) {
	for bucket, records := range other { // any order: buckets are independent
		if c[bucket] == nil {
			c[bucket] = map[cbor.ByteString][]byte{}
		}
		maps.Copy(c[bucket], records)
	}
}

// listCatalogue returns the valid records of the catalogue in the database, and ErrCorrupt if there are others.
func listCatalogue(tx *bolt.Tx) (c catalogue, damage error) {
	c = catalogue{}
	for _, bucket := range [][]byte{bRoots, bPins, bNames, bPackages} {
		b := tx.Bucket(bucket)
		if b == nil {
			continue
		}
		cursor := b.Cursor()
		for k, v := cursor.First(); k != nil; k, v = cursor.Next() {
			if err := c.addRecord(tx, bucket, k, v); err != nil {
				damage = cmp.Or(damage, corruptf("a record of its %s is invalid", bucket))
			}
		}
	}
	return c, damage
}

// addRecord adds a record of the database if it is valid. A root brings its node and its signature.
func (c catalogue) addRecord(tx *bolt.Tx, bucket, key, value []byte) (err error) {
	switch string(bucket) {
	case string(bRoots):
		var r rootRecord
		if err = decoder.Unmarshal(value, &r); err == nil {
			err = errors.Join(c.addNode(tx, key), c.addNode(tx, r.Sig))
		}
	case string(bPins):
		_, err = cid.Cast(key)
	case string(bNames):
		var r nameRecord
		if err = decoder.Unmarshal(value, &r); err == nil {
			_, err = cid.Cast(r.CID)
		}
	case string(bPackages):
		err = decoder.Unmarshal(value, &rootnode.WireEntry{})
	}
	if err == nil {
		c.add(bucket, key, value)
	}
	return err
}

func (c catalogue) addNode(tx *bolt.Tx, rawCID []byte) error {
	id, err := cid.Cast(rawCID)
	if err == nil {
		err = CheckCID(id)
	}
	if err != nil || tx.Bucket(bNodes) == nil {
		return cmp.Or(err, ErrNotFound)
	}
	d := digestOf(id)
	data := tx.Bucket(bNodes).Get(d[:])
	if err := verifyBlock(id, data); err != nil {
		return err
	}
	c.add(bNodes, d[:], data)
	return nil
}

// putMissing writes the records that the database lacks, or has with another value.
func (c catalogue) putMissing(tx *bolt.Tx) error {
	for _, bucket := range allBuckets {
		b := tx.Bucket(bucket)
		for key, value := range c[string(bucket)] { // any order: keys are distinct
			if have := b.Get([]byte(key)); have != nil && bytes.Equal(have, value) {
				continue
			}
			if err := b.Put([]byte(key), value); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *Store) cataloguePath() string { return filepath.Join(s.cfg.Dir, catalogueName) }

// loadCatalogue reads the second copy. Its errors include fs.ErrNotExist and ErrCorrupt.
func (s *Store) loadCatalogue() (c catalogue, err error) {
	b, err := os.ReadFile(s.cataloguePath())
	if err != nil {
		return nil, err
	}
	if len(b) < sha256.Size || sha256.Sum256(b[sha256.Size:]) != digest(b) || cbor.Unmarshal(b[sha256.Size:], &c) != nil {
		return nil, corruptf("its checksum is wrong")
	}
	return c, nil
}

// saveCatalogue writes the second copy if it differs. A full disk must still allow packs to be removed, so it deletes a
// copy that it cannot replace. The caller is in a read-write transaction, which keeps other writers out.
func (s *Store) saveCatalogue(c catalogue) error {
	body, err := encoder.Marshal(c)
	if err != nil {
		return err
	}
	sum := sha256.Sum256(body)
	content := append(sum[:], body...)
	if old, err := os.ReadFile(s.cataloguePath()); err == nil && bytes.Equal(old, content) {
		return nil
	}
	if err = whole.Write(s.cataloguePath(), content, 0o600); err == nil {
		return nil
	}
	s.log.Warn("cannot keep a second copy of the list of packs; the next change tries again", "err", err)
	if err := os.Remove(s.cataloguePath()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove the outdated list of packs: %w", err)
	}
	return nil
}

// updateCatalogue runs a read-write transaction that may change the catalogue. It writes the second copy before the
// commit, so the copy is never older than the database.
func (s *Store) updateCatalogue(f func(*bolt.Tx) error) error {
	return s.db.Update(func(tx *bolt.Tx) error {
		if err := f(tx); err != nil {
			return err
		}
		c, damage := listCatalogue(tx)
		if damage != nil { // the next Open needs the copy as it is
			s.log.Warn("the index of the packs is damaged, and is rebuilt at the next start", "file", s.db.path, "err", damage)
			return nil
		}
		return s.saveCatalogue(c)
	})
}
