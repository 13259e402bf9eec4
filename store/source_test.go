package store

import (
	"bytes"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/ipfs/go-cid"
)

var testInstall = Digest(randomBytes(7, 32))

// packWithPackages makes a pack with one INSTALL, whose packages depend on seed.
func packWithPackages(t *testing.T, s *Store, seed uint64) (cid.Cid, Entry) {
	t.Helper()
	kept := addBytes(t, s, randomBytes(seed, 700<<10), "packages")
	check(t, s.KeepPackages(testInstall, kept))
	root := Root{Name: "web", Base: smallBase(t, s), Source: &SourceRecord{Digest: randomBytes(8, 32), Installs: []Digest{testInstall}}}
	c, err := s.PutPack(t.Context(), root, testKey("owner"))
	check(t, err)
	return c, kept
}

func exportWithPackages(t *testing.T, s *Store, c cid.Cid) []byte {
	t.Helper()
	var car bytes.Buffer
	check(t, s.ExportWithPackages(t.Context(), c, &car))
	return car.Bytes()
}

func TestPackagesTravelOnlyOnRequest(t *testing.T) {
	_, origin, node := newOriginAndNode(t)
	c, kept := packWithPackages(t, origin, 10)
	mustFetch(t, node, c, "origin")
	_, err := node.Import(t.Context(), bytes.NewReader(exportBytes(t, origin, c)))
	check(t, err)
	if _, err := node.Path(kept); !errors.Is(err, ErrNotFound) {
		t.Errorf("a fetch and a plain import brought the packages: %v", err)
	}
	if err := node.ExportWithPackages(t.Context(), c, io.Discard); !errors.Is(err, ErrNoPackages) {
		t.Errorf("an export without the packages: %v", err)
	}
	car := exportWithPackages(t, origin, c)
	_, err = node.Import(t.Context(), bytes.NewReader(car))
	check(t, err)
	if !bytes.Equal(exportWithPackages(t, node, c), car) {
		t.Error("the import has lost the packages")
	}
}

func TestImportKeepsTheStoresOwnPackages(t *testing.T) {
	own, stranger := openStore(t, t.TempDir()), openStore(t, t.TempDir())
	_, kept := packWithPackages(t, own, 10)
	c, _ := packWithPackages(t, stranger, 11)
	_, err := own.Import(t.Context(), bytes.NewReader(exportWithPackages(t, stranger, c)))
	check(t, err)
	if got, err := own.KeptPackages(testInstall); err != nil || got.Root != kept.Root {
		t.Errorf("got %s, %v; want %s", got.Root, err, kept.Root)
	}
}

func TestPackagesLastAsLongAsTheirPack(t *testing.T) {
	s := openStore(t, t.TempDir())
	s.cfg.Grace = -time.Hour
	c, _ := packWithPackages(t, s, 10)
	for _, want := range []error{nil, ErrNotFound} {
		_, err := s.GC(t.Context(), nil)
		check(t, err)
		if _, err := s.KeptPackages(testInstall); !errors.Is(err, want) {
			t.Fatalf("after GC: got %v, want %v", err, want)
		}
		if want == nil {
			check(t, s.Remove(t.Context(), c))
		}
	}
}
