package written

import (
	"bytes"
	"encoding/gob"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// Names in the folder of a disk.
const (
	UpperFolder = "upper" // of the overlay
	PackFolder  = "pack"  // where the caller mounts the pack's files alone
	recordFile  = "written.gob"
	layersFile  = "layers" // record.Layers, for a disk without a record
)

// record is what a disk remembers of its files. It is stored as gob, because a path need not be UTF-8. Paths are
// absolute, as programs see them.
type record struct {
	// Layers names the pack that Covered describes.
	Layers string
	// Covered has the pack's entries that the disk has too. IsComplete means that no program has run since it was made.
	Covered    map[string]original
	IsComplete bool
	// StartUp has the start-up files. A zero stamp marks a path whose start-up file has made way for the pack's.
	StartUp map[string]stamp
	// Ephemeral and Mounted are from the last Setup.
	Ephemeral, Mounted []string
	// Next is set from Fit until Begin.
	Next *fitting
}

// fitting is the result of Fit.
type fitting struct {
	Layers    string
	Conflicts []string // data that hides a changed file of the pack
	Doubts    []string // data that hides a file of the pack, which may have changed
}

// original describes an entry of the pack.
type original struct {
	Size, Modified int64
	Access         access
	// Digest is set only if the disk's entry is no mere copy.
	Digest string
}

// access is the type, mode and owner of an entry.
type access struct {
	Mode     fs.FileMode
	UID, GID uint32
}

// stamp changes with the content of a file, and not with its owner or mode.
type stamp struct {
	Inode          uint64
	Size, Modified int64
	// IsGiven means that the agent has made the file, before any program started.
	IsGiven bool
}

// loadRecord returns an empty record if the disk has none, or a damaged one. All its files then count as data.
func loadRecord(home string) (*record, error) {
	r := &record{}
	stored, err := os.ReadFile(filepath.Join(home, recordFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if err != nil || gob.NewDecoder(bytes.NewReader(stored)).Decode(r) != nil {
		layers, err := os.ReadFile(filepath.Join(home, layersFile))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		r = &record{Layers: string(layers)}
	}
	if r.StartUp == nil {
		r.StartUp = map[string]stamp{}
	}
	return r, nil
}

func (r *record) save(home string) error {
	var encoded bytes.Buffer
	name := filepath.Join(home, recordFile)
	err := gob.NewEncoder(&encoded).Encode(r)
	if err == nil {
		err = os.WriteFile(name+".new", encoded.Bytes(), 0o600)
	}
	if err == nil {
		err = os.Rename(name+".new", name)
	}
	if err != nil {
		return fmt.Errorf("record the files of the disk: %w", err)
	}
	return nil
}
