package build

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"os/exec"
	"path/filepath"
	"testing"
)

// More than a pipe holds follows the last file, so the tool ends before the writer does.
func TestSquashTakesTheEndOfTheStream(t *testing.T) {
	if _, err := exec.LookPath("mksquashfs"); err != nil {
		t.Skip("apt-get install squashfs-tools")
	}
	for rest, good := range map[byte]bool{0: true, 'x': false} {
		err := squash(filepath.Join(t.TempDir(), "layer"), 0, func(w io.Writer) error {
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
