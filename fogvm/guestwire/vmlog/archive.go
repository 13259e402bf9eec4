package vmlog

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/lists"
)

// Limits of the kept logs of one replica. Beyond them, the files that were kept first are deleted.
const (
	MaxKeptBytes = 4 * MaxFileBytes
	maxKeptFiles = 100
)

const ownerFile = "owner"

// Archive keeps the logs of VMs whose run directories are gone. It has a folder for each replica,
// with files named NUMBER-START.log. It is safe for concurrent use.
type Archive struct {
	Dir string

	mu sync.Mutex
}

// FilesAt lists a log file and its predecessor, for Query.Files.
func FilesAt(path string, start Start) []File {
	return []File{{Path: path, Start: start}, {Path: path + ".1", Start: start, Final: true}}
}

// Keep moves files into the archive. They come newest first, as from FilesAt, and need not exist.
func (a *Archive) Keep(replica, owner string, files []File) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	dir := filepath.Join(a.Dir, replica)
	kept, err := a.Files(replica)
	if err != nil {
		return err
	}
	// A number is never used twice, because a reader opens each kept path once.
	number := uint64(time.Now().UnixNano())
	if len(kept) > 0 {
		last, _, _ := parseKeptName(filepath.Base(kept[0].Path))
		number = max(number, last)
	}
	for _, f := range slices.Backward(files) {
		if _, err := os.Lstat(f.Path); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return err
		}
		if owner != "" {
			if err := os.WriteFile(filepath.Join(dir, ownerFile), []byte(owner), 0o600); err != nil {
				return err
			}
		}
		number++
		if err := os.Rename(f.Path, filepath.Join(dir, fmt.Sprintf("%020d-%08x.log", number, uint32(f.Start)))); err != nil {
			return err
		}
	}
	return a.trim(replica)
}

func parseKeptName(name string) (number uint64, start Start, ok bool) {
	left, right, _ := strings.Cut(strings.TrimSuffix(name, ".log"), "-")
	number, err1 := strconv.ParseUint(left, 10, 64)
	s, err2 := strconv.ParseUint(right, 16, 32)
	return number, Start(s), err1 == nil && err2 == nil
}

// Files lists a replica's kept logs, newest first.
func (a *Archive) Files(replica string) ([]File, error) {
	dir := filepath.Join(a.Dir, replica)
	entries, err := durable.ReadDirIfExists(dir)
	var files []File
	for _, e := range slices.Backward(entries) {
		if _, start, ok := parseKeptName(e.Name()); ok {
			files = append(files, File{Path: filepath.Join(dir, e.Name()), Start: start, Final: true, Kept: true})
		}
	}
	return files, err
}

func (a *Archive) trim(replica string) error {
	files, err := a.Files(replica)
	var total int64
	for n, f := range files {
		info, statErr := os.Stat(f.Path)
		if statErr != nil {
			return statErr
		}
		if total += info.Size(); n >= maxKeptFiles || total > MaxKeptBytes {
			err = errors.Join(err, os.Remove(f.Path))
		}
	}
	return err
}

// Replicas lists the replicas that have kept logs.
func (a *Archive) Replicas() ([]string, error) {
	entries, err := durable.ReadDirIfExists(a.Dir)
	return lists.Map(entries, fs.DirEntry.Name), err
}

// Remove deletes a replica's kept logs.
func (a *Archive) Remove(replica string) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return os.RemoveAll(filepath.Join(a.Dir, replica))
}

// Tidy deletes the logs of each replica for which expired returns true. changed is the time of the
// replica's last Keep.
func (a *Archive) Tidy(expired func(replica, owner string, changed time.Time) bool) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	replicas, err := a.Replicas()
	errs := []error{err}
	for _, replica := range replicas {
		dir := filepath.Join(a.Dir, replica)
		info, err := os.Stat(dir)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		owner, err := os.ReadFile(filepath.Join(dir, ownerFile))
		if !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
		if expired(replica, string(owner), info.ModTime()) {
			errs = append(errs, os.RemoveAll(dir))
		}
	}
	return errors.Join(errs...)
}
