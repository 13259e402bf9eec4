package build

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"

	"golang.org/x/sys/unix"
)

// An unpacker writes the files of one COPY into the image. The image is its root, so the image's
// symlinks resolve as they do in the guest.
type unpacker struct {
	req   *copyRequest
	chown *account // of --chown
	homes homes
}

// homes maps the home directories of the Formfile's users to the owners of new files there.
type homes map[string]account

func homesOf(users accounts) homes {
	h := homes{}
	for name, a := range users.Users {
		h["/home/"+name] = a
	}
	return h
}

// ownerOf returns the owner for a path. Outside all homes that is h["/"], by default root.
func (h homes) ownerOf(name string) account {
	for ; name != "/" && name != "."; name = path.Dir(name) {
		if a, ok := h[name]; ok {
			return a
		}
	}
	return h["/"]
}

func unpackCopy(req *copyRequest, from io.Reader) error {
	err := unpackStream(req, from)
	if errors.Is(err, unix.EROFS) {
		return inputErrorf("COPY to %s leads to a folder that is empty whenever the instance starts: %v", req.Dest, err)
	}
	return err
}

func unpackStream(req *copyRequest, from io.Reader) error {
	u := &unpacker{req: req, homes: homesOf(req.Users)}
	if req.Chown != "" {
		img, err := accountsIn("/")
		if err != nil {
			return err
		}
		uid, gid, err := img.resolveOwner("--chown=", req.Chown, req.Users)
		if unknown := (*unknownOwner)(nil); errors.As(err, &unknown) && unknown.group {
			return &inputError{atChownGroup, err.Error()}
		} else if err != nil {
			return &inputError{atChown, err.Error()}
		}
		u.chown = &account{uid, gid}
	}
	st, err := os.Stat(req.Dest)
	asDir := req.DestIsDir || !req.Single || err == nil && st.IsDir()
	if err := mkdirAllOwned(path.Dir(req.Dest), u.homes); err != nil {
		return err
	}
	if asDir {
		if err := u.createDir(req.Dest, 0o755); err != nil {
			return err
		}
	}
	tr := tar.NewReader(from)
	for {
		h, err := tr.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("read COPY stream: %w", err)
		}
		to := req.Dest
		if asDir {
			to = path.Join(req.Dest, h.Name)
		}
		if err := u.createEntry(to, h, tr); err != nil {
			return err
		}
	}
}

func (u *unpacker) createEntry(to string, h *tar.Header, r io.Reader) error {
	perm := fs.FileMode(h.Mode).Perm()
	switch h.Typeflag {
	case tar.TypeDir:
		return u.createDir(to, perm)
	case tar.TypeSymlink:
		if err := unlinkExisting(to); err != nil {
			return err
		}
		if err := os.Symlink(h.Linkname, to); err != nil {
			return err
		}
		a := u.ownerOf(to)
		return os.Lchown(to, a.UID, a.GID)
	case tar.TypeReg:
		if err := unlinkExisting(to); err != nil {
			return err
		}
		return u.createFile(to, perm, r)
	}
	return fmt.Errorf("COPY stream has an entry of type %q", h.Typeflag)
}

// unlinkExisting makes room for a file, so that a write never goes through an existing link.
func unlinkExisting(to string) error {
	st, err := os.Lstat(to)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case st.IsDir():
		return inputErrorf("COPY cannot replace the directory %s with a file", to)
	}
	return os.Remove(to)
}

func (u *unpacker) createFile(to string, perm fs.FileMode, r io.Reader) (err error) {
	f, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if _, err := io.Copy(f, r); err != nil {
		return err
	}
	a := u.ownerOf(to)
	if err := f.Chown(a.UID, a.GID); err != nil {
		return err
	}
	mode := uint32(perm)
	if u.req.Chmod != nil {
		mode = *u.req.Chmod
	}
	return unix.Fchmod(int(f.Fd()), mode) // after chown, which clears set-id bits
}

func (u *unpacker) ownerOf(name string) account {
	if u.chown != nil {
		return *u.chown
	}
	return u.homes.ownerOf(name)
}

// createDir creates a directory below the destination, unless it exists. With --chmod, read
// permission on a directory implies search permission.
func (u *unpacker) createDir(name string, perm fs.FileMode) error {
	if made, err := mkdirIfMissing(name); !made || err != nil {
		return err
	}
	mode := uint32(perm)
	if c := u.req.Chmod; c != nil {
		mode = *c&0o777 | *c&0o444>>2
	}
	a := u.ownerOf(name)
	if err := os.Chown(name, a.UID, a.GID); err != nil {
		return err
	}
	return unix.Chmod(name, mode)
}

func mkdirAllOwned(name string, h homes) error {
	if name == "/" {
		return nil
	}
	if err := mkdirAllOwned(path.Dir(name), h); err != nil {
		return err
	}
	if made, err := mkdirIfMissing(name); !made || err != nil {
		return err
	}
	a := h.ownerOf(name)
	return os.Chown(name, a.UID, a.GID)
}

func mkdirIfMissing(name string) (made bool, err error) {
	st, err := os.Stat(name)
	switch {
	case err == nil && st.IsDir():
		return false, nil
	case err == nil, errors.Is(err, unix.ENOTDIR):
		return false, inputErrorf("%s cannot be a directory: the image has a file there", name)
	case errors.Is(err, unix.ELOOP):
		return false, inputErrorf("%s cannot be a directory: the image has a symlink to itself there", name)
	case !errors.Is(err, fs.ErrNotExist):
		return false, err
	}
	if err := os.Mkdir(name, 0o755); errors.Is(err, fs.ErrExist) {
		return false, inputErrorf("%s cannot be a directory: the image has a symlink there that leads nowhere", name)
	} else if err != nil {
		return false, err
	}
	return true, nil
}
