package squashfs

import (
	"archive/tar"
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestWalkGivesContentAttributesAndHardLinks(t *testing.T) {
	random := make([]byte, 300<<10)
	rand.Read(random)
	want := map[string][]byte{"empty": nil, "hole": slices.Concat(make([]byte, 256<<10), []byte("x")), "random": random, "text": bytes.Repeat([]byte("text"), 99_999)}
	attributes := map[string]string{XattrPrefix + "user.a": "b"}
	image := createImage(t)
	err := Write(image, 0, func(w io.Writer) (err error) {
		files := tar.NewWriter(w)
		for _, name := range slices.Sorted(maps.Keys(want)) {
			h := &tar.Header{Name: name, Mode: 0o644, Size: int64(len(want[name]))}
			if name == "text" {
				h.PAXRecords = attributes
			}
			headerErr := files.WriteHeader(h)
			_, writeErr := files.Write(want[name])
			err = errors.Join(err, headerErr, writeErr)
		}
		return errors.Join(err, files.WriteHeader(&tar.Header{Name: "twin", Typeflag: tar.TypeLink, Linkname: "text"}), files.Close())
	})
	if err != nil {
		t.Fatal(err)
	}
	want["twin"] = want["text"]
	got, inodes := map[string][]byte{}, map[string]uint64{}
	err = Walk(image.Name(), func(f *File) error {
		if f.Typeflag != tar.TypeReg {
			return nil
		}
		if f.Name == "text" && !maps.Equal(f.PAXRecords, attributes) {
			t.Errorf("attributes: %v", f.PAXRecords)
		}
		var content bytes.Buffer
		_, err := f.WriteTo(&content)
		got[f.Name], inodes[f.Name] = content.Bytes(), f.Inode
		return err
	})
	if err != nil || !maps.EqualFunc(got, want, bytes.Equal) || inodes["twin"] != inodes["text"] || inodes["hole"] == inodes["text"] {
		t.Errorf("the files differ: %v, inodes %v", err, inodes)
	}
}

// The corpus has an image with uncompressed tables, which mutations can reach.
func FuzzWalk(f *testing.F) {
	f.Fuzz(func(t *testing.T, data []byte) {
		image := filepath.Join(t.TempDir(), "layer")
		if err := os.WriteFile(image, data, 0o600); err != nil {
			t.Fatal(err)
		}
		_ = Walk(image, func(f *File) error { // most inputs are damaged
			if f.Name != "" && !filepath.IsLocal(f.Name) {
				t.Errorf("%q leaves the image", f.Name)
			}
			if f.Typeflag != tar.TypeReg || f.Size > 1<<20 {
				return nil
			}
			n, err := f.WriteTo(io.Discard)
			if err == nil && n != f.Size {
				t.Errorf("%q: %d of %d bytes", f.Name, n, f.Size)
			}
			return err
		})
	})
}
