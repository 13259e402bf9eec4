package image

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

func TestLayerIsDownloadedAgainOnlyIfItsParentsDiffer(t *testing.T) {
	im, reg := newImporter(t), startRegistry(t)
	top := items{file("tmp/x", "1")}
	for i, c := range []struct {
		lower     items
		want      string
		downloads int
	}{
		{lowerLayer, "tmp/(1777 0:0) tmp/x=1", 1},
		{lowerLayer[:1], "tmp/(1777 0:0) tmp/x=1", 1},
		{items{folder("tmp").WithOwner(5, 5)}, "tmp/(755 5:5) tmp/x=1", 2},
	} {
		expectTop(t, im, pull(t, im, must(reg.Push("web:1", makeImage(c.lower, top))), PullAlways), c.want)
		if n := reg.Downloads(must(v1.NewHash(digestOf(makeTar(top...))))); n != c.downloads {
			t.Errorf("image %d: %d downloads, want %d", i, n, c.downloads)
		}
		must(im.Prune())
	}
}

func TestDamagedCacheAndCollectedLayersAreMisses(t *testing.T) {
	im, reg := newImporter(t), startRegistry(t)
	ref := must(reg.Push("web:1", makeImage(lowerLayer, items{file("tmp/x", "1")})))
	first := pull(t, im, ref, PullMissing)
	check(t, os.Remove(must(im.Store.Path(first.Layers[0]))))
	expectTop(t, im, pull(t, im, ref, PullMissing), "tmp/(1777 0:0) tmp/x=1")
	for _, damage := range []func([]byte) []byte{
		func(b []byte) []byte { return bytes.ReplaceAll(b, []byte("squashfs"), []byte("squashed")) },
		func(b []byte) []byte { return b[:10] },
	} {
		for _, path := range listFiles(im.CacheDir) {
			check(t, os.WriteFile(path, damage(must(os.ReadFile(path))), 0o600))
		}
		if again := pull(t, im, ref, PullMissing); toJSON(again) != toJSON(first) {
			t.Errorf("got %+v, want %+v", again, first)
		}
	}
}

func TestFalseDiffIDCannotPoisonTheCache(t *testing.T) {
	im := newImporter(t)
	if _, err := im.Read(t.Context(), bytes.NewReader(makeTar(makeLayout(makeTar(file("a", "2")), nil)...))); !errors.Is(err, ErrInvalid) {
		t.Fatal(err)
	}
	expectTop(t, im, readImage(t, im, makeTar(makeLayout(plainLayer, nil)...)), "a=1")
}

func TestPruneFollowsTheStore(t *testing.T) {
	im := newImporter(t)
	readImage(t, im, saveLayers(lowerLayer))
	writeFile(t, filepath.Join(im.CacheDir, ".import-1"), "in use", 0o600)
	writeFile(t, filepath.Join(im.CacheDir, "notes"), "not ours", 0o600)
	want := listFiles(im.CacheDir)
	gone := readImage(t, im, saveLayers(lowerLayer, items{file("a", "1")}))
	check(t, os.Remove(must(im.Store.Path(gone.Layers[0]))))
	check(t, os.Chtimes(writeFile(t, filepath.Join(im.CacheDir, ".import-2"), "", 0o600), time.Time{}, time.Unix(1, 0)))
	if freed := must(im.Prune()); freed == 0 || !slices.Equal(listFiles(im.CacheDir), want) {
		t.Errorf("freed %d and kept %q, want %q", freed, listFiles(im.CacheDir), want)
	}
}

func TestConcurrentImportsShareACache(t *testing.T) {
	im := newImporter(t)
	var imports sync.WaitGroup
	for range 4 {
		imports.Go(func() {
			if _, err := im.Read(t.Context(), bytes.NewReader(saveLayers(lowerLayer))); err != nil {
				t.Error(err)
			}
		})
	}
	imports.Wait()
	if layers := listFiles(string(im.Store.(folderStore))); len(layers) != 1 {
		t.Errorf("the store has %q, want one layer", layers)
	}
}
