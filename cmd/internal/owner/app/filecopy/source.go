package filecopy

import (
	"archive/tar"
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/moby/go-archive/compression"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// dataName is the name of the source in a temporary folder.
const dataName = "data"

// source is what an upload reads. name and kind are the arguments of receiveScript.
type source struct {
	path       string
	archive    io.Reader
	name, kind string
}

func openSource(r Request) (s source, err error) {
	if r.In != nil {
		return source{archive: r.In, kind: "archive"}, nil
	}
	s = source{path: r.Local, kind: "file"}
	info, err := os.Lstat(s.path) // follows a link that ends in a slash
	if err == nil && (r.FollowLink || info.IsDir()) {
		if s.path, err = filepath.EvalSymlinks(s.path); err == nil {
			info, err = os.Lstat(s.path)
		}
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return s, usererr.Errorf(api.ExitNotFound, "%s does not exist on this machine", r.Local)
	case err != nil:
		return s, usererr.Errorf(api.ExitUsage, "%w", err)
	case info.IsDir():
		s.kind = "folder"
	case !isCopied(info.Mode()):
		return s, usererr.Errorf(api.ExitUsage, "%s is not a file, a folder or a link", r.Local)
	}
	if !namesContent(r.Local) {
		s.name = path.Base(r.Local)
	}
	return s, nil
}

func isCopied(m fs.FileMode) bool { return m.IsRegular() || m.IsDir() || m&fs.ModeSymlink != 0 }

func warnLeftOut(ctx context.Context, name string) {
	progress.Warn(ctx, Kind, "%q is left out, because it is not a file, a folder or a link", name)
}

// writeArchive writes what receiveScript reads.
func (s source) writeArchive(ctx context.Context, out io.Writer, m *meter) error {
	buffered := bufio.NewWriterSize(out, 64<<10)
	w, add := tar.NewWriter(buffered), s.addFiles
	if s.archive != nil {
		add = s.addArchive
	}
	if err := add(ctx, w, m); err != nil {
		return err
	}
	if err := w.WriteHeader(&tar.Header{Name: "complete", Mode: 0o600}); err != nil {
		return err
	}
	return errors.Join(w.Close(), buffered.Flush())
}

func (s source) addFiles(ctx context.Context, w *tar.Writer, m *meter) error {
	return filepath.Walk(s.path, func(file string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		if !isCopied(info.Mode()) {
			warnLeftOut(ctx, file)
			return nil
		}
		link := ""
		if info.Mode()&fs.ModeSymlink != 0 {
			if link, err = os.Readlink(file); err != nil {
				return err
			}
		}
		h, err1 := tar.FileInfoHeader(info, link)
		name, err2 := filepath.Rel(s.path, file)
		if err := errors.Join(err1, err2); err != nil {
			return err
		}
		h.Name, h.Format = path.Join(dataName, name), tar.FormatGNU
		m.Files++
		if err := w.WriteHeader(h); err != nil || !info.Mode().IsRegular() {
			return err
		}
		f, err := os.Open(file)
		if err != nil {
			return err
		}
		defer f.Close()
		if _, err = io.CopyN(io.MultiWriter(w, m), f, h.Size); err == io.EOF {
			return fmt.Errorf("%s became shorter while it was copied; copy it again", file)
		}
		return err
	})
}

// addArchive copies the entries of the user's archive, which may be compressed, below dataName.
func (s source) addArchive(_ context.Context, w *tar.Writer, m *meter) error {
	invalid := func(err error) error {
		return usererr.Errorf(api.ExitUsage, "the input is not a complete tar archive: %w", err).Hint("to make one: tar -c FILES")
	}
	plain, err := compression.DecompressStream(s.archive)
	if err != nil {
		return invalid(err)
	}
	defer plain.Close()
	if err := w.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: dataName, Mode: 0o755}); err != nil {
		return err
	}
	for r := tar.NewReader(plain); ; m.Files++ {
		h, err := r.Next()
		switch {
		case err == io.EOF && m.Files > 0:
			_, err = io.Copy(io.Discard, plain) // verifies the checksum of a compressed archive
			return err
		case err == io.EOF:
			return invalid(errors.New("it is empty"))
		case err != nil:
			return invalid(err)
		case h.Typeflag == tar.TypeXGlobalHeader:
			continue
		case !filepath.IsLocal("./" + strings.TrimLeft(h.Name, "/")):
			return usererr.Errorf(api.ExitUsage, "the archive's entry %q is outside the destination", h.Name)
		case h.Typeflag == tar.TypeLink:
			h.Linkname = path.Join(dataName, path.Join("/", h.Linkname))
		case h.Typeflag == tar.TypeGNUSparse:
			h.Typeflag = tar.TypeReg
		}
		h.Name, h.Format = path.Join(dataName, h.Name), tar.FormatUnknown
		if err := w.WriteHeader(h); err != nil {
			return err
		}
		if _, err := io.Copy(io.MultiWriter(w, m), r); errors.Is(err, io.ErrUnexpectedEOF) {
			return invalid(err)
		} else if err != nil {
			return err
		}
	}
}
