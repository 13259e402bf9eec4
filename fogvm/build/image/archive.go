package image

import (
	"archive/tar"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

var errNotTar = invalidf("it is not a tar file; write one with docker save")

// archive opens the files of a saved image. A missing file is ErrNotFound.
type archive func(name string) (r io.ReadCloser, size int64, err error)

func (a archive) openBlob(_ context.Context, digest v1.Hash) (io.ReadCloser, error) {
	r, _, err := a(path.Join("blobs", digest.Algorithm, digest.Hex))
	return r, err
}

func (a archive) openManifest(ctx context.Context, digest v1.Hash) (io.ReadCloser, error) {
	return a.openBlob(ctx, digest)
}

func (a archive) readFile(name string) ([]byte, error) {
	r, size, err := a(name)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	if err := checkDocumentSize("its manifest or configuration", size); err != nil {
		return nil, err
	}
	return io.ReadAll(io.LimitReader(r, size))
}

// openFolder follows no name and no link out of the folder.
func openFolder(root *os.Root) archive {
	return func(name string) (io.ReadCloser, int64, error) {
		info, err := root.Stat(name)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return nil, 0, ErrNotFound
		case errors.Is(err, fs.ErrPermission):
			return nil, 0, err
		case err != nil || !info.Mode().IsRegular():
			return nil, 0, invalidf("%.200q is not a regular file inside its folder", name)
		}
		f, err := root.Open(name)
		if err != nil {
			return nil, 0, err
		}
		return f, info.Size(), nil
	}
}

// tarMember is a file in a tar file, or a link: docker save stores a repeated layer as a link.
type tarMember struct {
	offset, size int64
	link         string
}

// openTar reads the files of a tar file in place.
func openTar(ctx context.Context, file *io.SectionReader, b *budget) (archive, error) {
	members, err := listMembers(ctx, file, b)
	if err != nil {
		return nil, err
	}
	return func(name string) (io.ReadCloser, int64, error) {
		m, ok := members[path.Join("/", name)]
		for hops := 0; m.link != "" && hops < 8; hops++ {
			m, ok = members[m.link]
		}
		if !ok || m.link != "" {
			return nil, 0, ErrNotFound
		}
		return io.NopCloser(io.NewSectionReader(file, m.offset, m.size)), m.size, nil
	}, nil
}

func listMembers(ctx context.Context, file *io.SectionReader, b *budget) (map[string]tarMember, error) {
	members := map[string]tarMember{}
	for files, first := tar.NewReader(file), true; ctx.Err() == nil; first = false {
		h, err := files.Next()
		switch {
		case err == nil || errors.Is(err, tar.ErrInsecurePath): // names are only keys here
		case first:
			return nil, errNotTar
		case err == io.EOF:
			return members, nil
		default:
			return nil, wrapReadError("the file", err)
		}
		if err := b.spendEntry(len(h.Name) + len(h.Linkname)); err != nil {
			return nil, err
		}
		switch name := path.Join("/", h.Name); h.Typeflag {
		case tar.TypeReg:
			offset, err := file.Seek(0, io.SeekCurrent)
			if err != nil {
				return nil, err
			}
			members[name] = tarMember{offset: offset, size: h.Size}
		case tar.TypeSymlink:
			members[name] = tarMember{link: path.Join(path.Dir(name), h.Linkname)}
		case tar.TypeLink:
			members[name] = tarMember{link: path.Join("/", h.Linkname)}
		}
	}
	return nil, ctx.Err()
}
