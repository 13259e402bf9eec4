package image

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

func TestAddFiles(t *testing.T) {
	im := newImporter(t)
	img := readImage(t, im, saveLayers(lowerLayer, items{file("var/.wh..wh..opq", ""), file(".wh.tmp", "")}))
	check(t, os.RemoveAll(im.CacheDir)) // built layers are only in the store
	source := t.TempDir()
	script := writeFile(t, filepath.Join(source, "sub/run"), "1", 0o700)
	writeFile(t, filepath.Join(source, ".wh.x"), "2", 0o600)
	check(t, os.Symlink("..", filepath.Join(source, "up")))
	check(t, syscall.Mkfifo(filepath.Join(source, "pipe"), 0o600))
	for want, files := range map[string][]File{
		"home/ home/app/(700 1000:100) home/app/key=k(400 7:8)":        {{Target: "/home/app/key", Content: []byte("k"), UID: 7, GID: 8, Mode: 0o400}},
		"usr/ usr/lib/ usr/lib/x=1(755 0:0)":                           {{Target: "/lib/x", Source: script}},
		"usr/ usr/lib/(opaque) usr/lib/run=1(755 0:0)":                 {{Target: "/lib", Source: filepath.Dir(script)}},
		"tmp/ tmp/x= var/ var/run/ var/run/x=":                         {{Target: "/tmp/x"}, {Target: "/var/run/x"}},
		"etc/(opaque) etc/.wh.x=2 etc/sub/ etc/sub/run=new etc/up->..": {{Target: "/etc/sub/run", Content: []byte("new")}, {Target: "/etc/", Source: source}},
	} {
		first := must(im.AddFiles(t.Context(), img, files))
		expectTop(t, im, first, want)
		check(t, os.Chtimes(script, time.Time{}, time.Unix(int64(len(want)), 0)))
		if again := must(im.AddFiles(t.Context(), img, files)); toJSON(again) != toJSON(first) || len(again.Layers) != 3 {
			t.Errorf("got %+v, then %+v", first, again)
		}
	}
}

func TestAddFilesRefusals(t *testing.T) {
	im, dir := newImporter(t), t.TempDir()
	check(t, os.Truncate(writeFile(t, filepath.Join(dir, "large"), "", 0o600), MaxAddedBytes+1))
	check(t, syscall.Mkfifo(filepath.Join(dir, "pipe"), 0o600))
	for cause, f := range map[string]File{
		"absolute":          {Target: "etc"},
		`creates "/"`:       {Target: "/", Source: dir},
		`creates "/proc/x"`: {Target: "/proc/x"},
		"owner -1":          {Target: "/x", UID: -1},
		"too large":         {Target: "/x", Source: dir},
		"neither":           {Target: "/x", Source: filepath.Join(dir, "pipe")},
	} {
		_, err := im.AddFiles(t.Context(), &Image{}, []File{f})
		expectRefusal(t, im, err, ErrInvalid, cause)
	}
	_, err := im.AddFiles(t.Context(), &Image{}, []File{{Target: "/x", Source: filepath.Join(dir, "absent")}})
	expectRefusal(t, im, err, fs.ErrNotExist, "absent")
}
