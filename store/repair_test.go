package store

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ipfs/go-cid"
	bolt "go.etcd.io/bbolt"
)

// closedStore is the folder of a closed store with one pack, whose base has a name.
type closedStore struct {
	dir        string
	pack, base cid.Cid
	layer      []byte
	image      string // the layer's file
}

func newClosedStore(t *testing.T) closedStore {
	t.Helper()
	c := closedStore{dir: t.TempDir(), layer: randomBytes(150, 600<<10)}
	s, err := Open(Config{Dir: c.dir})
	check(t, err)
	c.pack = packOf(t, s, "hello", c.layer)
	root, err := s.Pack(t.Context(), c.pack)
	check(t, err)
	c.base, c.image = root.Base, s.imagePath(root.Layers[0].Root)
	check(t, s.SetName("debian:12", c.base, nil))
	check(t, s.Close())
	return c
}

func (c closedStore) change(t *testing.T, path string, edit func([]byte) []byte) {
	t.Helper()
	data, err := os.ReadFile(path)
	check(t, err)
	check(t, os.Chmod(path, 0o600))
	check(t, os.WriteFile(path, edit(data), 0o600))
}

// wantWhole opens the store, and checks that it has everything even after a collection. It returns the repairs.
func (c closedStore) wantWhole(t *testing.T, shared bool) string {
	t.Helper()
	s, err := Open(Config{Dir: c.dir, Shared: shared, Grace: -time.Hour})
	check(t, err)
	collect(t, s)
	checkPack(t, s, c.pack, c.layer)
	if got, err := s.Resolve("debian:12"); err != nil || got != c.base {
		t.Errorf("the name leads to %s, %v", got, err)
	}
	check(t, s.Close())
	return strings.Join(s.Repairs(), "\n")
}

func TestADamagedIndexIsRebuilt(t *testing.T) {
	page := os.Getpagesize()
	for name, damage := range map[string]func([]byte) []byte{
		"cut":               func(b []byte) []byte { return b[:4*page] },
		"cut in its header": func(b []byte) []byte { return b[:100] },
		"emptied":           func([]byte) []byte { return nil },
		"deleted":           nil,
		"overwritten":       func(b []byte) []byte { return randomBytes(1, len(b)) },
		"overwritten pages": func(b []byte) []byte { return append(b[:2*page], randomBytes(1, len(b)-2*page)...) },
		"a changed root":    func(b []byte) []byte { return bytes.ReplaceAll(b, []byte("hello"), []byte("jello")) },
	} {
		for _, shared := range []bool{false, true} {
			t.Run(name, func(t *testing.T) {
				c := newClosedStore(t)
				db := filepath.Join(c.dir, "store.db")
				if damage == nil {
					check(t, os.Remove(db))
				} else {
					c.change(t, db, damage)
				}
				if said := c.wantWhole(t, shared); !strings.Contains(said, db+" was rebuilt, and no pack is lost") {
					t.Errorf("Open reports %q", said)
				}
				if said := c.wantWhole(t, shared); said != "" {
					t.Errorf("the next Open reports %q", said)
				}
			})
		}
	}
}

// bbolt falls back to the transaction before the last if a meta page is damaged.
func TestAnOverwrittenPageLosesNothing(t *testing.T) {
	c, page := newClosedStore(t), os.Getpagesize()
	db := filepath.Join(c.dir, "store.db")
	whole, err := os.ReadFile(db)
	check(t, err)
	for at := 0; at < len(whole); at += page {
		c.change(t, db, func([]byte) []byte {
			damaged := bytes.Clone(whole)
			copy(damaged[at:], randomBytes(uint64(at), page))
			return damaged
		})
		c.wantWhole(t, false)
	}
}

func TestAStoreWithoutASecondCopyGetsOne(t *testing.T) {
	for name, lose := range map[string]func(string) error{"none yet": os.Remove, "cut": func(path string) error { return os.Truncate(path, 40) }} {
		t.Run(name, func(t *testing.T) {
			c := newClosedStore(t)
			check(t, lose(filepath.Join(c.dir, catalogueName)))
			c.wantWhole(t, false)
			check(t, os.Remove(filepath.Join(c.dir, "store.db")))
			c.wantWhole(t, false)
		})
	}
}

func TestLayersOutliveBothLists(t *testing.T) {
	c := newClosedStore(t)
	check(t, errors.Join(os.Remove(filepath.Join(c.dir, catalogueName)), os.Remove(filepath.Join(c.dir, "store.db"))))
	s := openStore(t, c.dir)
	if kept, err := os.ReadFile(c.image); err != nil || !bytes.Equal(kept, c.layer) || !strings.Contains(s.Repairs()[0], "may lack packs") {
		t.Errorf("%v; Open reports %q", err, s.Repairs())
	}
}

func TestARemovedPackStaysRemoved(t *testing.T) {
	c := newClosedStore(t)
	s, err := Open(Config{Dir: c.dir})
	check(t, err)
	check(t, errors.Join(s.Remove(t.Context(), c.pack), s.Close(), os.Remove(filepath.Join(c.dir, "store.db"))))
	if _, err := openStore(t, c.dir).Pack(t.Context(), c.pack); !errors.Is(err, ErrNotFound) {
		t.Error(err)
	}
}

func TestADamagedLayerIsReportedAndNotUsed(t *testing.T) {
	for name, damage := range map[string]func([]byte) []byte{
		"cut":         func(b []byte) []byte { return b[:len(b)/2] },
		"emptied":     func([]byte) []byte { return nil },
		"overwritten": func(b []byte) []byte { b[7] ^= 1; return b },
	} {
		t.Run(name, func(t *testing.T) {
			c := newClosedStore(t)
			c.change(t, c.image, damage)
			check(t, os.Chtimes(c.image, time.Time{}, time.Now().Add(time.Second))) // file times are coarse
			s := openStore(t, c.dir)
			if whole, err := s.Complete(t.Context(), c.pack); whole || err != nil || len(s.Repairs()) != 1 || !strings.Contains(s.Repairs()[0], c.image) {
				t.Errorf("complete: %v, %v; Open reports %q", whole, err, s.Repairs())
			}
		})
	}
}

func TestALayerWithANewTimeIsKept(t *testing.T) {
	c := newClosedStore(t)
	check(t, os.Chtimes(c.image, time.Time{}, time.Now().Add(time.Hour)))
	if said := c.wantWhole(t, false); said != "" {
		t.Errorf("Open reports %q", said)
	}
}

// The records of a process that had the old index open would not fit the new one.
func TestAProcessStopsUsingAnIndexThatWasReplaced(t *testing.T) {
	c := newClosedStore(t)
	s := openShared(t, c.dir)
	s.db.closeIfIdle()
	check(t, os.Truncate(s.db.path, 100))
	checkPack(t, openShared(t, c.dir), c.pack, c.layer)
	if err := s.db.View(func(*bolt.Tx) error { return nil }); !errors.Is(err, ErrCorrupt) {
		t.Error(err)
	}
}

func TestDamageWhileOpenIsReported(t *testing.T) {
	c := newClosedStore(t)
	s, err := Open(Config{Dir: c.dir})
	check(t, err)
	check(t, os.Truncate(s.db.path, int64(2*os.Getpagesize())))
	if _, err := s.List(t.Context()); !errors.Is(err, ErrCorrupt) || !errors.Is(s.WaitForDamage(t.Context()), ErrCorrupt) {
		t.Error(err)
	}
	check(t, s.Close())
	c.wantWhole(t, false)
}
