// Package seed merges the local side of a writable mount into its volume. No program of the app may
// run meanwhile.
//
// Guarantees: a file that the app has created or changed is never replaced or deleted. Every other
// file follows the seed, also back to an earlier seed. If both sides have changed a file, the
// seed's version is stored beside the app's. After a crash, the next merge gives the right result,
// with the same seed or with another. Links in the volume are never followed. The files of one
// database count as one: a change by the app to any of them keeps all.
//
// An upload leaves the volume only if a seed names it; see Notes.
//
// Only content counts as a change by the app: entrypoints often change owners and modes.
package seed

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path"
	"path/filepath"

	"github.com/formthefog/formation/store/run"
)

// stateFolder is on the volume disk, so that a checkpoint or backup has the matching states.
const stateFolder = ".seeds"

// Merger has the folders of a guest.
type Merger struct {
	Root    string // the pack's files
	Volumes string // the volume disk
	Changes string // the upper folder of the root's overlay
	// Release identifies the pack's files. A seed is read again only if this or its secrets change.
	Release  string
	UID, GID int // of the app
	// ReadSecret returns a secret's value, or an error that wraps fs.ErrNotExist.
	ReadSecret func(name string) ([]byte, error)
	// Sync flushes the volume disk.
	Sync func() error
	Log  *slog.Logger

	beforeChange func() error // lets tests crash
}

// Kinds of a Conflict.
const (
	BothChanged  = "both-changed" // the app's version stays, and Copy has the other
	KeptDeleted  = "kept"         // deleted locally; the app's version stays
	Resurrected  = "resurrected"  // deleted by the app; the new local version has arrived
	localSuffix  = ".from-local"
	carrySuffix  = ".from-old-disk"
	maxCopyName  = 200 // bytes, without the suffix
	maxCopyTries = 1000
)

// Conflict is a file that both sides have changed. Paths are relative to the seed's folder.
type Conflict struct {
	Kind string `json:"kind"`
	Path string `json:"path"`
	Copy string `json:"copy,omitempty"`
}

// Merge brings a seed's changes into its folder. It returns the new conflicts, and the earlier ones
// whose copies still exist.
func (g Merger) Merge(s run.Seed) (conflicts []Conflict, err error) {
	m, err := g.openMerge(s.Place, "")
	if err != nil {
		return nil, err
	}
	if s.File {
		m.mountedFile = filepath.Join(g.Root, s.Target)
	}
	for _, c := range s.Carry {
		more, err := g.carryOver(s, c, m)
		if err != nil {
			return nil, fmt.Errorf("copy the files that the app wrote to its disk: %w", err)
		}
		conflicts = append(conflicts, more...)
	}
	if err := m.followUser(); err != nil {
		return nil, err
	}
	secrets, lacking, err := g.readSecrets(s)
	if err != nil {
		return nil, err
	}
	// The stamp differs from that of version 0381f0be, whose states do not mark the uploads.
	stamp := hashText(fmt.Sprintf("2 %q %q %t %q %q", g.Release, s.Source, s.Missing, secrets, lacking))
	if m.Stamp != stamp {
		items, err := g.listSeed(s, m, secrets, lacking)
		if err == nil {
			err = m.run(items)
		}
		if err != nil {
			return nil, err
		}
	}
	more, err := m.finish(stamp)
	return append(conflicts, more...), err
}

func hashText(text string) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:])
}

// readSecrets returns the seed's secret files by path, and the paths whose secrets the guest lacks.
func (g Merger) readSecrets(s run.Seed) (values map[string][]byte, lacking []string, err error) {
	values = map[string][]byte{}
	for _, f := range s.Secrets {
		switch value, err := JoinSecret(g.ReadSecret, f.Source, f.Parts); {
		case errors.Is(err, fs.ErrNotExist):
			lacking = append(lacking, f.Path)
		case err != nil:
			return nil, nil, err
		default:
			values[f.Path] = value
		}
	}
	return values, lacking, nil
}

// JoinSecret returns the content of a file that run.SecretParts has split.
func JoinSecret(read func(name string) ([]byte, error), source string, parts int) ([]byte, error) {
	var all [][]byte
	for _, name := range run.SecretParts(source, parts) {
		part, err := read(name)
		if err != nil {
			return nil, err
		}
		all = append(all, part)
	}
	return bytes.Join(all, nil), nil
}

// listSeed returns the local side, by path.
func (g Merger) listSeed(s run.Seed, m *merge, secrets map[string][]byte, lacking []string) (map[string]item, error) {
	if err := m.loadFiles(); err != nil {
		return nil, err
	}
	items := map[string]item{}
	if s.Missing {
		for name, e := range m.base {
			items[name] = item{entry: e}
		}
		now, err := m.stat(path.Base(s.Target))
		if err == nil && s.File && len(items) == 0 && now.Kind == absent {
			return g.listDefaultFile(s.Target)
		}
		return items, err
	}
	if s.Source != "" {
		if err := listTree(items, filepath.Join(g.Root, s.Source), "."); err != nil {
			return nil, err
		}
	}
	if m.isNew {
		for _, c := range s.Carry {
			if err := g.assumeBase(s, c, items, m.base); err != nil {
				return nil, err
			}
		}
	}
	for name, value := range secrets {
		items[name] = newItem(value)
	}
	for _, name := range lacking { // an undone release may have removed the secret
		e, known := m.base[name]
		if !known {
			return nil, fmt.Errorf("the secret for %s is missing; run form up to set it", name)
		}
		items[name] = item{entry: e}
	}
	notes, err := g.readNotes(s.Source)
	if err != nil {
		return nil, fmt.Errorf("read the notes of the seed: %w", err)
	}
	m.keepUploads(items, notes)
	return items, nil
}

// listDefaultFile stands in for a missing local file: with the image's file, or an empty one.
func (g Merger) listDefaultFile(target string) (map[string]item, error) {
	name := path.Base(target)
	items := map[string]item{name: newItem(nil)}
	if info, err := os.Lstat(filepath.Join(g.Root, target)); err == nil && info.Mode().IsRegular() {
		return items, listTree(items, filepath.Join(g.Root, target), name)
	}
	return items, nil
}
