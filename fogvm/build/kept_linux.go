package build

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path"

	"github.com/klauspost/compress/zstd"
)

// Limits of the kept packages of one INSTALL, which may come from a stranger.
const (
	maxKeptBytes = 16 << 30
	maxKeptFiles = 30_000
)

// A keptWriter writes keptName.
type keptWriter struct {
	file  *os.File
	zstd  *zstd.Encoder
	tar   *tar.Writer
	added map[string]bool
}

func createKept(name string) (*keptWriter, error) {
	f, err := os.Create(name)
	if err != nil {
		return nil, err
	}
	z, err := zstd.NewWriter(f)
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &keptWriter{f, z, tar.NewWriter(z), map[string]bool{}}, nil
}

// addFile adds the file that was downloaded from a URL. It skips other kinds of URL, such as file:,
// because the image itself contains those archives.
func (w *keptWriter) addFile(address, file string) error {
	u, err := url.Parse(address)
	if err != nil {
		return errors.Unwrap(err) // a *url.Error, which may show a password
	}
	name := path.Join(u.Host, u.Path)
	if u.Scheme != "http" && u.Scheme != "https" || w.added[name] {
		return nil
	}
	st, err := os.Stat(file)
	if err != nil {
		return err
	}
	w.added[name] = true
	return writeFile(w.tar, &tar.Header{Name: name, Size: st.Size(), Mode: 0o644}, file)
}

func (w *keptWriter) close() error { return errors.Join(w.tar.Close(), w.zstd.Close(), w.file.Close()) }

// extractKept unpacks keptName into dir. It creates only regular files and their folders.
func extractKept(r io.Reader, dir string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	z, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(64<<20))
	if err != nil {
		return err
	}
	defer z.Close()
	in, room := tar.NewReader(io.LimitReader(z, maxKeptBytes)), int64(maxKeptBytes)
	for range maxKeptFiles {
		h, err := in.Next()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if room -= h.Size; h.Typeflag != tar.TypeReg || room < 0 || len(h.Name) > 1024 {
			return fmt.Errorf("%.200q is too large, or not a regular file", h.Name)
		}
		if err := root.MkdirAll(path.Dir(h.Name), 0o755); err != nil {
			return err
		}
		f, err := root.OpenFile(h.Name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
		if err != nil {
			return err
		}
		_, err = io.Copy(f, in)
		if err := errors.Join(err, f.Close()); err != nil {
			return err
		}
	}
	return fmt.Errorf("more than %d files", maxKeptFiles)
}
