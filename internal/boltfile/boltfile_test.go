package boltfile

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	bolt "go.etcd.io/bbolt"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// fill writes branches, large values, and buckets that are nested or lie inside a page. It also frees pages.
func fill(tx *bolt.Tx) error {
	for name, keys := range map[string]int{"small": 2, "large": 200} {
		b, err := tx.CreateBucketIfNotExists([]byte(name))
		if err != nil {
			return err
		}
		for i := range keys {
			err = errors.Join(err, b.Put(fmt.Appendf(nil, "key %d", i), make([]byte, 20+i/199*9000)))
		}
		if keys > 2 {
			_, nestErr := b.CreateBucketIfNotExists([]byte("nested"))
			err = errors.Join(err, nestErr, b.Delete([]byte("key 7")))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// sample returns the used part of a healthy database.
func sample(t testing.TB, options bolt.Options) []byte {
	t.Helper()
	path := filepath.Join(t.TempDir(), "db")
	db, err := Open(path, options)
	must(t, err)
	must(t, errors.Join(db.Update(fill), db.Update(fill), db.Close()))
	data, err := os.ReadFile(path)
	must(t, err)
	must(t, checkPages(data))
	m, _ := findMeta(data)
	return data[:m.pages*m.pageSize]
}

// useOrRefuse opens a file with this content. The file must either be set aside whole, or work without a panic.
func useOrRefuse(t *testing.T, dir string, data []byte, options bolt.Options) (refused bool) {
	t.Helper()
	path := filepath.Join(dir, "db")
	must(t, os.WriteFile(path, data, 0o600))
	db, err := Open(path, options)
	if errors.Is(err, ErrDamaged) {
		aside, err := filepath.Glob(path + ".damaged-*")
		must(t, err)
		kept, err := os.ReadFile(aside[0])
		if _, statErr := os.Stat(path); err != nil || !bytes.Equal(kept, data) || statErr == nil {
			t.Fatalf("the file was not set aside: %v", err)
		}
		must(t, os.Remove(aside[0]))
		return true
	}
	must(t, err)
	if err := db.Update(fill); errors.Is(err, ErrDamaged) {
		t.Fatalf("the check has missed damage: %v", err)
	}
	must(t, db.Close())
	return false
}

func TestNoDamageCrashes(t *testing.T) {
	for _, options := range []bolt.Options{{NoSync: true, NoGrowSync: true}, {NoSync: true, NoGrowSync: true, NoFreelistSync: true}} {
		whole, dir, size := sample(t, options), t.TempDir(), os.Getpagesize()
		if useOrRefuse(t, dir, whole, options) {
			t.Fatal("a healthy file was refused")
		}
		for end := 1; end < len(whole); end += size / 2 {
			if !useOrRefuse(t, dir, whole[:end], options) {
				t.Fatalf("a file that was cut to %d bytes was accepted", end)
			}
		}
		r := rand.New(rand.NewPCG(1, 2))
		for page := range len(whole) / size {
			zeroed := bytes.Clone(whole)
			clear(zeroed[page*size:][:size])
			useOrRefuse(t, dir, zeroed, options)
			for range 40 {
				flipped := bytes.Clone(whole)
				flipped[page*size+r.IntN(128)] ^= 1 << r.IntN(8)
				useOrRefuse(t, dir, flipped, options)
			}
		}
	}
}

func TestDamageWhileOpenIsAnError(t *testing.T) {
	for _, pages := range []int{0, 2} {
		path := filepath.Join(t.TempDir(), "db")
		db, err := Open(path, bolt.Options{NoFreelistSync: true})
		must(t, err)
		must(t, db.Update(fill))
		must(t, os.Truncate(path, int64(pages*os.Getpagesize())))
		for range 2 {
			if err := db.Update(fill); !errors.Is(err, ErrDamaged) {
				t.Fatalf("%d pages: %v", pages, err)
			}
		}
		must(t, db.Close())
		if db, err = Open(path, bolt.Options{}); err == nil {
			must(t, db.Close())
		} else if !errors.Is(err, ErrDamaged) {
			t.Fatalf("%d pages: %v", pages, err)
		}
	}
}

func TestAnOpenFileIsLocked(t *testing.T) {
	path := filepath.Join(t.TempDir(), "db")
	db, err := Open(path, bolt.Options{})
	must(t, err)
	defer db.Close()
	if _, err := Open(path, bolt.Options{Timeout: time.Millisecond}); !errors.Is(err, ErrLocked) {
		t.Fatal(err)
	}
}

func FuzzCheckPages(f *testing.F) {
	f.Add(sample(f, bolt.Options{PageSize: minPageSize}))
	f.Fuzz(func(t *testing.T, data []byte) {
		if m, ok := findMeta(data); checkPages(data) == nil && (!ok || m.pages*m.pageSize > uint64(len(data))) {
			t.Fatal("a file without all its pages was accepted")
		}
	})
}
