package store

import (
	"bytes"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/store/rootnode"
)

var testInstall = rootnode.Digest(randomBytes(7, 32))

// packWithPackages makes a pack with one INSTALL, whose packages depend on seed.
func packWithPackages(t *testing.T, s *Store, seed uint64) (cid.Cid, rootnode.Entry) {
	t.Helper()
	kept := addBytes(t, s, randomBytes(seed, 700<<10), "packages")
	check(t, s.KeepPackages(testInstall, kept))
	root := rootnode.Root{Name: "web", Base: smallBase(t, s), Source: &rootnode.SourceRecord{Digest: randomBytes(8, 32), Installs: []rootnode.Digest{testInstall}}}
	c, err := s.PutPack(t.Context(), root, testKey("owner"))
	check(t, err)
	return c, kept
}

func exportWithPackages(t *testing.T, s *Store, c cid.Cid) []byte {
	t.Helper()
	var car bytes.Buffer
	check(t, s.Export(t.Context(), c, &car, WithPackages()))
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
	if err := node.Export(t.Context(), c, io.Discard, WithPackages()); !errors.Is(err, ErrNoPackages) {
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

func TestIPFSRootLinksToThePackages(t *testing.T) {
	origin := openStore(t, t.TempDir())
	c, kept := packWithPackages(t, origin, 10)
	car := exportBytes(t, origin, c, ForIPFS(), WithPackages())
	d, seen := readDAG(t, car), map[cid.Cid]bool{}
	d.walk(t, d.root, seen)
	if len(seen) != len(d.blocks) || !seen[kept.Root] {
		t.Errorf("the root links to %d of %d blocks", len(seen), len(d.blocks))
	}
	if root, err := origin.IPFSRoot(c, WithPackages()); err != nil || root != d.root {
		t.Errorf("IPFSRoot = %s, %v; the file has %s", root, err, d.root)
	}
	imported, pulled := openStore(t, t.TempDir()), openStore(t, t.TempDir())
	_, err := imported.Import(t.Context(), bytes.NewReader(car))
	check(t, err)
	_, err = pulled.Pull(t.Context(), d.root, d.get, nil)
	check(t, err)
	if _, err := pulled.Path(kept); !errors.Is(err, ErrNotFound) {
		t.Errorf("a plain pull brought the packages: %v", err)
	}
	_, err = pulled.PullWithPackages(t.Context(), d.root, d.get, nil)
	check(t, err)
	for _, s := range []*Store{imported, pulled} {
		if !bytes.Equal(exportBytes(t, s, c, ForIPFS(), WithPackages()), car) {
			t.Error("the packages have changed on the way")
		}
	}
}

func TestFetchedPackagesBelongOnlyToTheirIPFSRoot(t *testing.T) {
	_, origin, node := newOriginAndNode(t)
	node.cfg.Grace = -time.Hour
	c, kept := packWithPackages(t, origin, 10)
	root, err := origin.OfferPackages(c)
	check(t, err)
	if err := node.FetchPackages(t.Context(), c, root, []peer.ID{"origin"}, nil); !errors.Is(err, ErrIncomplete) {
		t.Errorf("packages without their pack: %v", err)
	}
	mustFetch(t, node, c, "origin")
	other := packOf(t, node, "other", randomBytes(12, 100))
	if err := node.FetchPackages(t.Context(), other, root, []peer.ID{"origin"}, nil); !errors.Is(err, ErrCorrupt) {
		t.Errorf("packages of another pack: %v", err)
	}
	check(t, node.FetchPackages(t.Context(), c, root, []peer.ID{"origin"}, nil))
	if _, err := node.KeptPackages(testInstall); !errors.Is(err, ErrNotFound) {
		t.Errorf("any pack with this INSTALL has the packages: %v", err)
	}
	_, err = node.GC(t.Context(), func() []cid.Cid { return []cid.Cid{root} })
	check(t, err)
	share, err := node.SharePackages(root)
	check(t, err)
	_, err = openStore(t, t.TempDir()).PullWithPackages(t.Context(), root, node.NewSubset([]*Share{share}).Get, nil)
	check(t, err)
	_, err = node.GC(t.Context(), nil)
	check(t, err)
	if _, err := node.Path(kept); !errors.Is(err, ErrNotFound) {
		t.Errorf("the packages outlast their IPFS root: %v", err)
	}
}
