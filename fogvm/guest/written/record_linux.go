package written

import (
	"bytes"
	"encoding/binary"
	"encoding/gob"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
)

// Names in the folder of a disk.
const (
	UpperFolder = "upper" // of the overlay
	PackFolder  = "pack"  // where the caller mounts the layers of ListPackFolders
	recordFile  = "written.gob"
	asideFolder = "aside"  // what Fit has taken out of the upper folder, until a program runs with the new pack
	layersFile  = "layers" // record.Pack, for a disk without a record
)

// record is what a disk remembers of its files. It is stored as gob, because a path need not be UTF-8. Paths are
// absolute, as programs see them.
type record struct {
	// Pack and Layers name the pack that programs have last run with.
	Pack   string
	Layers []string
	// Covered has the entries of that pack that the disk has too, and all below a folder that the disk hides.
	// IsComplete means that no program has run since it was made.
	Covered    map[string]original
	IsComplete bool
	// StartUp has the start-up files. A zero stamp marks a path whose start-up file has made way for the pack's.
	StartUp map[string]stamp
	// Edited has the inodes of the files that differ from the pack's only in their content. Copies that have changed
	// since Compared may be such files. Compared is in nanoseconds, and 0 during a start-up.
	Edited   map[string]uint64
	Compared int64
	// Witness is the data that the last search has found. The next search starts there.
	Witness string
	// These are from the last Setup.
	Ephemeral, Carried, Mounted []string
	// Places and User are those of the last start.
	Places  places
	User    User
	HasUser bool
	// Code is the result of listCode for the pack CodePack.
	Code     map[string]string
	CodePack string
	// Next is set from Fit until Begin accepts it.
	Next *fitting
}

// fitting is the plan of Fit for one pack.
type fitting struct {
	Pack      string
	Layers    []string
	Ephemeral []string
	Carried   []string
	Steps     []step
	Conflicts []string // data that hides a changed file of the pack
	Doubts    []string // data that hides a file of the pack, which may have changed
	// Covered has the changes to record.Covered. A zero value removes an entry.
	Covered map[string]original
}

// fitsSetupOf reports whether the fitting was planned with the paths that r has from the last Setup.
func (f *fitting) fitsSetupOf(r *record) bool {
	return slices.Equal(f.Ephemeral, r.Ephemeral) && slices.Equal(f.Carried, r.Carried)
}

// original describes an entry of the pack.
type original struct {
	Inode          uint32 // within its layer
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
	// Digest is set for a small file that hides one of the pack. An entrypoint that runs again writes the same content.
	Digest string
	// IsGiven means that the agent has made the file, before any program started.
	IsGiven bool
}

// loadRecord returns an empty record if the disk has none, or a damaged one. All its files then count as data.
func loadRecord(home string) (*record, error) {
	r := &record{}
	stored, err := os.ReadFile(filepath.Join(home, recordFile))
	if errors.Is(err, fs.ErrNotExist) {
		stored, err = os.ReadFile(filepath.Join(home, layersFile))
		r.Pack = string(stored)
	} else if err == nil && !r.decode(stored) {
		r = &record{}
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if r.Covered == nil {
		r.Covered = map[string]original{}
	}
	if r.StartUp == nil {
		r.StartUp = map[string]stamp{}
	}
	if r.Edited == nil {
		r.Edited = map[string]uint64{}
	}
	return r, nil
}

// decode reads a checksum and the gob that follows it.
func (r *record) decode(stored []byte) (ok bool) {
	if len(stored) < crc32.Size || binary.BigEndian.Uint32(stored) != crc32.ChecksumIEEE(stored[crc32.Size:]) {
		return false
	}
	return gob.NewDecoder(bytes.NewReader(stored[crc32.Size:])).Decode(r) == nil
}

// save does not wait for the disk. The file system keeps the order of a replacement and of later changes to folders.
func (r *record) save(home string) error {
	encoded := bytes.NewBuffer(make([]byte, crc32.Size))
	name := filepath.Join(home, recordFile)
	err := gob.NewEncoder(encoded).Encode(r)
	stored := encoded.Bytes()
	if err == nil {
		binary.BigEndian.PutUint32(stored, crc32.ChecksumIEEE(stored[crc32.Size:]))
		err = os.WriteFile(name+".new", stored, 0o600)
	}
	if err == nil {
		err = os.Rename(name+".new", name)
	}
	if err != nil {
		return fmt.Errorf("record the files of the disk: %w", err)
	}
	return nil
}
