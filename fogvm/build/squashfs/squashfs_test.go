package squashfs

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"
)

// The trailing padding is larger than a pipe's buffer, so the tool exits before the writer.
func TestWriteDrainsTrailingPadding(t *testing.T) {
	for rest, good := range map[byte]bool{0: true, 'x': false} {
		err := Write(createImage(t), 0, func(w io.Writer) error {
			files := tar.NewWriter(w)
			if err := errors.Join(files.WriteHeader(&tar.Header{Name: "a", Mode: 0o644}), files.Close()); err != nil {
				return err
			}
			_, err := w.Write(bytes.Repeat([]byte{rest}, 2<<20))
			return err
		})
		if good != (err == nil) {
			t.Errorf("bytes %q after the last file: %v", rest, err)
		}
	}
}

func createImage(t *testing.T) *os.File {
	if _, err := exec.LookPath("mksquashfs"); err != nil {
		t.Skip("apt-get install squashfs-tools")
	}
	f, err := os.Create(filepath.Join(t.TempDir(), "layer"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

// There are enough entries for each table to span several blocks.
func TestListGivesTheEntriesThatWereWritten(t *testing.T) {
	var want, got []*tar.Header
	for i := range 2100 {
		name, at := fmt.Sprintf("folder%04d", i), time.Unix(int64(i), 0)
		dir := &tar.Header{Typeflag: tar.TypeDir, Name: name, Mode: 0o1750, Uid: i, Gid: 7, ModTime: at}
		if i%2 == 0 {
			dir.PAXRecords = map[string]string{XattrPrefix + "user.own": name, XattrPrefix + "trusted.shared": strings.Repeat("x", 200)}
		}
		want = append(want, dir,
			&tar.Header{Typeflag: tar.TypeChar, Name: name + "/device", Devmajor: 3, Devminor: int64(i), ModTime: at},
			&tar.Header{Typeflag: tar.TypeSymlink, Name: name + "/link", Linkname: name, Mode: 0o777, ModTime: at})
	}
	image := createImage(t)
	err := Write(image, 1e6, func(w io.Writer) (err error) {
		files := tar.NewWriter(w)
		for _, h := range want {
			err = errors.Join(err, files.WriteHeader(h))
		}
		return errors.Join(err, files.Close())
	})
	collect := func(h *tar.Header) error { got = append(got, h); return nil }
	if err := errors.Join(err, List(image.Name(), collect)); err != nil || len(got) != len(want) {
		t.Fatalf("%d of %d entries: %v", len(got), len(want), err)
	}
	for i := range want {
		if !reflect.DeepEqual(got[i], want[i]) {
			t.Fatalf("got %+v, want %+v", got[i], want[i])
		}
	}
	if err := image.Truncate(1000); err != nil || List(image.Name(), collect) == nil {
		t.Errorf("a truncated image was listed (%v)", err)
	}
}
