package compose

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"unicode/utf8"

	"github.com/formthefog/formation/store/run"
)

// maxEditedBytes bounds the names in a release's Carry lists, as a pack's root has at most 64 KiB.
const maxEditedBytes = 16 << 10

// CarriesOver reports whether the release takes data from the writable copies of version acb620b3.
// The replicas must then keep their disks.
func (r *Release) CarriesOver() bool {
	return slices.ContainsFunc(r.Run.Data.Seeds, func(s run.Seed) bool { return len(s.Carry) > 0 })
}

// EndCarryOver is for an instance whose volumes have that data.
func (r *Release) EndCarryOver() {
	for n := range r.Run.Data.Seeds {
		r.Run.Data.Seeds[n].Carry = nil
	}
}

// CompareCopies records which local files differ from those copies, so that a file that only the
// app has changed is no conflict. dir has the files of the old pack; "" means that they are unknown.
func (r *Release) CompareCopies(dir string) error {
	room := maxEditedBytes
	for n, f := range r.service.seeds {
		for k, c := range r.Run.Data.Seeds[n].Carry {
			c = run.Carry{From: c.From, Compared: dir != ""}
			for _, rel := range sortedKeys(f.included) {
				if !c.Compared {
					break
				}
				old := filepath.Join(dir, c.From, rel)
				if f.File {
					old = filepath.Join(dir, c.From)
				}
				before, err1 := sumEntry(old)
				now, err2 := sumEntry(f.localPath(rel))
				if err := errors.Join(err1, err2); err != nil {
					return err
				}
				if bytes.Equal(before, now) {
					continue
				}
				c.Edited, room = append(c.Edited, rel), room-len(rel)
				if room < 0 || len(c.Edited) > run.MaxEdited || !utf8.ValidString(rel) {
					c = run.Carry{From: c.From}
				}
			}
			r.Run.Data.Seeds[n].Carry[k] = c
		}
	}
	return nil
}

// sumEntry identifies the type and content of a path. It returns nil for a missing one.
func sumEntry(name string) ([]byte, error) {
	info, err := os.Lstat(name)
	switch {
	case errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR):
		return nil, nil
	case err != nil:
		return nil, err
	case info.Mode().Type() == fs.ModeSymlink:
		target, err := os.Readlink(name)
		return []byte("link " + target), err
	case !info.Mode().IsRegular():
		return []byte("folder"), nil
	}
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	sum := sha256.New()
	_, err = io.Copy(sum, f)
	return sum.Sum(nil), err
}
