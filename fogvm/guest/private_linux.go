package guest

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/run"
)

// placedPrivate is a file on the disk with the ID of the archive whose files the disk has received.
const placedPrivate = "private-files"

// placedPrivateSums is a file on the disk with one line "SHA-256 PATH" for each file that an archive has put there.
const placedPrivateSums = "private-files.sums"

const reasonNoPrivateFiles = "the keys and .env files of its commit are missing: they are secrets of the instance that was committed"

// privateFiles puts the files that a commit kept out of the pack back at their paths, once per
// disk. From then on they are ordinary files, which the user may edit or delete.
type privateFiles struct {
	root, disk string

	mu    sync.Mutex
	id    string            // of the archive that is still to be placed; "": none
	parts map[string][]byte // by the name of the secret
}

// receive takes the parts from a new set of secrets. They may arrive after the boot.
func (p *privateFiles) receive(secrets []guestwire.Secret) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.parts = map[string][]byte{}
	for _, s := range secrets {
		if run.PrivateArchiveOf(s.Name) != "" {
			p.parts[s.Name] = s.Value
		}
	}
	return p.place()
}

// expect names the pack's archive, and places its files if all parts have arrived.
func (p *privateFiles) expect(id string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if placed, err := os.ReadFile(filepath.Join(p.disk, placedPrivate)); err == nil && string(placed) == id {
		return nil
	}
	p.id = id
	return p.place()
}

func (p *privateFiles) areMissing() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.id != ""
}

func (p *privateFiles) place() error {
	if p.id == "" {
		return nil
	}
	var joined []byte
	for n := range run.MaxPrivateParts {
		joined = append(joined, p.parts[run.PrivateSecret(p.id, n)]...)
	}
	var archive []byte
	unzipped, err := gzip.NewReader(bytes.NewReader(joined))
	if err == nil {
		archive, err = io.ReadAll(io.LimitReader(unzipped, run.MaxPrivateBytes))
	}
	if err != nil {
		return nil // a part has not arrived; areMissing tells
	}
	if err := p.unpack(tar.NewReader(bytes.NewReader(archive))); err != nil {
		return fmt.Errorf("restore the private files of the commit: %w", err)
	}
	if err := errors.Join(syncFolder(p.disk), replaceFile(filepath.Join(p.disk, placedPrivate), p.id, 0o600)); err != nil {
		return err
	}
	p.id = ""
	return nil
}

// unpack leaves alone each path that a program has changed. It replaces what an earlier archive has put there.
func (p *privateFiles) unpack(archive *tar.Reader) error {
	list, err := os.ReadFile(filepath.Join(p.disk, placedPrivateSums))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	sums := string(list)
	describe := func(name string) (line string, isFile bool) {
		file := filepath.Join(p.disk, changedFiles, name)
		if info, err := os.Lstat(file); err != nil || !info.Mode().IsRegular() {
			return "", false
		}
		sum, err := hashFile(file)
		return sum + " " + name + "\n", err == nil
	}
	for {
		h, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return replaceFile(filepath.Join(p.disk, placedPrivateSums), sums, 0o600)
		} else if err != nil {
			return err
		}
		name := path.Join("/", h.Name)
		if line, isFile := describe(name); isFile && strings.Contains(sums, line) {
			sums = strings.Replace(sums, line, "", 1)
		} else if isChanged(p.disk, name) {
			continue
		}
		to := filepath.Join(p.root, name)
		next := to + guestwire.DraftSuffix
		if err := errors.Join(os.MkdirAll(filepath.Dir(to), 0o755), os.RemoveAll(next)); err != nil {
			return err
		}
		if h.Typeflag == tar.TypeLink {
			err = os.Link(filepath.Join(p.root, path.Join("/", h.Linkname)), next)
		} else {
			err = writeOwnedFile(next, h, archive)
		}
		if err == nil {
			err = os.Rename(next, to)
		}
		if err != nil {
			return err
		}
		if line, isFile := describe(name); isFile {
			sums += line
		}
	}
}

func writeOwnedFile(name string, h *tar.Header, content io.Reader) error {
	f, err := os.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, content)
	return errors.Join(err, f.Chown(h.Uid, h.Gid), unix.Fchmod(int(f.Fd()), uint32(h.Mode&0o7777)), f.Sync(), f.Close())
}
