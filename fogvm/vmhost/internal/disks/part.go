package disks

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
)

// part is one of the two disks of a VM. A checkpoint or an upload has either, or both of one moment.
type part int

const (
	volumesPart part = iota
	diskPart         // the VM's changes to the files of its pack
	partCount
)

// The names of a part's files.
var (
	// wholeFiles are raw disks, in a checkpoint or an upload.
	wholeFiles = [partCount]string{DiskFile, "system-disk.raw"}
	// changesFiles are blocks.Files, in a checkpoint.
	changesFiles = [partCount]string{changesFile, "system-changes"}
	// copiedFiles and nextFiles are work in progress in the folder of the volumes: QEMU's copy of the
	// part, and its replacement.
	copiedFiles = [partCount]string{".copy", ".copy-system"}
	nextFiles   = [partCount]string{DiskFile + ".next", DiskFile + ".next-system"}
)

// sendOrder is the order of the parts in a transfer.
var sendOrder = []part{diskPart, volumesPart}

// partPaths has a file for some parts, and "" for the others.
type partPaths [partCount]string

// pathOf returns the file that a VM runs with.
func (s *Store) pathOf(id string, p part) string {
	if p == diskPart {
		return filepath.Join(s.dir, id, DiskFile)
	}
	return filepath.Join(s.VolumesOf(id), DiskFile)
}

// exists is true also if an error prevents the check; using the file then reports that error.
func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// savedPart is a part in a checkpoint. It is zero if the checkpoint lacks the part.
type savedPart struct {
	files []string // changes files, newest first
	whole string   // or else a raw disk
	bytes uint64   // the size of the disk
	used  uint64   // bytes allocated on the host

	isDamaged    bool     // see checkpoint_damage.go
	isUnrecorded bool     // it is lost, and openToChange has yet to record that
	lost         []string // the changes files that it then takes out of the chain
}

func readPart(dir string, p part) (saved savedPart, err error) {
	if saved.files, err = changesIn(dir, p); err != nil {
		return saved, err
	}
	if saved.isDamaged, saved.bytes, err = readDamage(dir, p); err != nil {
		return saved, err
	}
	of, err := filesIn(dir, lostPrefix+changesFiles[p])
	if err != nil {
		return saved, err
	}
	if len(saved.files) > 0 {
		isInterrupted := len(of) > 0
		of = append(of, saved.files...)
		stack, err := blocks.OpenStack(saved.files)
		if err == nil {
			saved.bytes, err = uint64(blocks.DiskSize(stack)), stack.Close()
		}
		if isStructural(err) || isInterrupted {
			saved.lose()
		} else if err != nil {
			return saved, err
		}
	} else if info, err := os.Stat(filepath.Join(dir, wholeFiles[p])); err == nil {
		saved.whole, saved.bytes = filepath.Join(dir, wholeFiles[p]), uint64(info.Size())
		of = []string{saved.whole}
	} else if !errors.Is(err, fs.ErrNotExist) {
		return saved, err
	}
	saved.used, err = allocatedBytes(of...)
	return saved, err
}

// chainOf returns the checkpoints whose changes files of a part build on each other, newest first.
// Volumes only grow, and have one chain. A release may bring a smaller disk, so disks have one chain
// for each size.
func chainOf(all []savedCheckpoint, p part, size uint64) []savedCheckpoint {
	return slices.DeleteFunc(slices.Clone(all), func(c savedCheckpoint) bool {
		return len(c.parts[p].files) == 0 || p == diskPart && c.parts[p].bytes != size
	})
}

// openChain opens the files of a chain that make up the checkpoint with the number top.
func openChain(chain []savedCheckpoint, p part, top int) (blocks.Stack, error) {
	var files []string
	for _, c := range chain {
		if c.Seq <= top {
			files = append(files, c.parts[p].files...)
		}
	}
	return blocks.OpenStack(files)
}

// openStack opens a part of c that has changes files.
func (c savedCheckpoint) openStack(all []savedCheckpoint, p part) (blocks.Stack, error) {
	return openChain(chainOf(all, p, c.parts[p].bytes), p, c.Seq)
}

// IsCopyName reports whether a CopyRequest may name this file.
func IsCopyName(name string) bool {
	return name == copiedFiles[volumesPart] || name == copiedFiles[diskPart]
}
