package store

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ipfs/go-cid"
	bolt "go.etcd.io/bbolt"

	"github.com/formthefog/formation/store/rootnode"
)

// Pin protects c and everything that it links to from GC. c is a pack, a base or an entry root, and
// need not be in the store yet.
func (s *Store) Pin(_ context.Context, c cid.Cid) error {
	if err := CheckCID(c); err != nil {
		return fmt.Errorf("pin: %w", err)
	}
	err := s.updateCatalogue(func(tx *bolt.Tx) error { return tx.Bucket(bPins).Put(c.Bytes(), []byte{}) })
	if err != nil {
		return fmt.Errorf("pin %s: %w", c, err)
	}
	return nil
}

// Unpin removes the pin of c. It does nothing if c is not pinned.
func (s *Store) Unpin(_ context.Context, c cid.Cid) error {
	err := s.updateCatalogue(func(tx *bolt.Tx) error { return tx.Bucket(bPins).Delete(c.Bytes()) })
	if err != nil {
		return fmt.Errorf("unpin %s: %w", c, err)
	}
	return nil
}

// Pins returns the pinned CIDs, sorted by their bytes.
func (s *Store) Pins(_ context.Context) ([]cid.Cid, error) {
	var out []cid.Cid
	err := s.db.View(func(tx *bolt.Tx) error { return appendKeyCIDs(tx, bPins, &out) })
	if err != nil {
		return nil, fmt.Errorf("pins: %w", err)
	}
	return out, nil
}

func appendKeyCIDs(tx *bolt.Tx, bucket []byte, out *[]cid.Cid) error {
	return tx.Bucket(bucket).ForEach(func(k, _ []byte) error {
		c, err := cid.Cast(bytes.Clone(k))
		if err != nil {
			return fmt.Errorf("%w: %s key: %w", ErrCorrupt, bucket, err)
		}
		*out = append(*out, c)
		return nil
	})
}

// List returns the packs and bases in the store, sorted by name and CID.
func (s *Store) List(_ context.Context) ([]Info, error) {
	var pins, roots []cid.Cid
	err := s.db.View(func(tx *bolt.Tx) error {
		if err := appendKeyCIDs(tx, bPins, &pins); err != nil {
			return err
		}
		return appendKeyCIDs(tx, bRoots, &roots)
	})
	if err != nil {
		return nil, fmt.Errorf("list: %w", err)
	}
	var out []Info
	for _, c := range roots {
		i, err := s.loadInfo(c)
		if errors.Is(err, ErrNotFound) { // removed concurrently
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("list %s: %w", c, err)
		}
		i.Pinned = slices.Contains(pins, c)
		out = append(out, i)
	}
	slices.SortFunc(out, func(a, b Info) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), bytes.Compare(a.CID.Bytes(), b.CID.Bytes()))
	})
	return out, nil
}

func (s *Store) loadInfo(c cid.Cid) (Info, error) {
	n, err := s.loadRoot(c)
	if err != nil {
		return Info{}, err
	}
	rec, err := s.loadRootRecord(c)
	if err != nil {
		return Info{}, err
	}
	i := Info{CID: c, Kind: rec.Kind, Author: n.author(), Added: time.Unix(rec.Added, 0).UTC()}
	entries := n.entries()
	if n.pack != nil {
		i.Name, i.Base, i.VolumeBytes = n.pack.Name, n.pack.Base, n.pack.Run.VolumeBytes()
		all, err := s.allEntries(n)
		if errors.Is(err, ErrNotFound) { // a fetch has just begun
			return i, nil
		}
		if err != nil {
			return i, err
		}
		entries = all
	} else {
		i.Name = n.base.Name
	}
	for _, e := range entries {
		i.Size += e.Size
	}
	i.Complete, err = s.haveAll(entries)
	return i, err
}

// Remove deletes the record, pin and names of a pack or base, or returns ErrNotFound. GC frees its
// images once nothing else refers to them.
func (s *Store) Remove(_ context.Context, c cid.Cid) error {
	err := s.updateCatalogue(func(tx *bolt.Tx) error {
		if tx.Bucket(bRoots).Get(c.Bytes()) == nil {
			return ErrNotFound
		}
		var named [][]byte
		err := tx.Bucket(bNames).ForEach(func(k, _ []byte) error {
			var r nameRecord
			if err := getRecord(tx, bNames, k, &r); err != nil {
				return err
			}
			if bytes.Equal(r.CID, c.Bytes()) {
				named = append(named, bytes.Clone(k))
			}
			return nil
		})
		if err != nil {
			return err
		}
		for _, k := range named {
			if err := tx.Bucket(bNames).Delete(k); err != nil {
				return err
			}
		}
		if err := tx.Bucket(bPins).Delete(c.Bytes()); err != nil {
			return err
		}
		return tx.Bucket(bRoots).Delete(c.Bytes())
	})
	if err != nil {
		return fmt.Errorf("remove %s: %w", c, err)
	}
	return nil
}

// SetName points a local name such as "debian:12" at a base, replacing any earlier target. The base
// need not be in the store. publisher is the key that published the name, or nil for a name set on
// this host. The caller decides whether to trust that key.
func (s *Store) SetName(name string, c cid.Cid, publisher ed25519.PublicKey) error {
	if !rootnode.IsBaseName(name) {
		return fmt.Errorf("set name: %q is not a valid base name", name)
	}
	if err := CheckCID(c); err != nil {
		return fmt.Errorf("set name %s: %w", name, err)
	}
	err := s.updateCatalogue(func(tx *bolt.Tx) error {
		return putRecord(tx, bNames, []byte(name), nameRecord{CID: c.Bytes(), Publisher: publisher, Set: time.Now().Unix()})
	})
	if err != nil {
		return fmt.Errorf("set name %s: %w", name, err)
	}
	return nil
}

// Resolve returns the CID that a local name points at, or ErrNotFound.
func (s *Store) Resolve(name string) (cid.Cid, error) {
	var r nameRecord
	err := s.db.View(func(tx *bolt.Tx) error { return getRecord(tx, bNames, []byte(name), &r) })
	if err != nil {
		return cid.Undef, fmt.Errorf("name %q: %w", name, err)
	}
	c, err := cid.Cast(r.CID)
	if err != nil {
		return cid.Undef, fmt.Errorf("name %q: %w: %w", name, ErrCorrupt, err)
	}
	return c, nil
}

// Names lists local names, sorted.
func (s *Store) Names() ([]Name, error) {
	var out []Name
	err := s.db.View(func(tx *bolt.Tx) error {
		return eachName(tx, func(n Name) { out = append(out, n) })
	})
	if err != nil {
		return nil, fmt.Errorf("names: %w", err)
	}
	return out, nil
}

func eachName(tx *bolt.Tx, visit func(Name)) error {
	return tx.Bucket(bNames).ForEach(func(k, _ []byte) error {
		var r nameRecord
		if err := getRecord(tx, bNames, k, &r); err != nil {
			return err
		}
		c, err := cid.Cast(r.CID)
		if err != nil {
			return fmt.Errorf("%w: name %s: %w", ErrCorrupt, k, err)
		}
		visit(Name{Name: string(k), CID: c, Publisher: r.Publisher, Set: time.Unix(r.Set, 0).UTC()})
		return nil
	})
}
