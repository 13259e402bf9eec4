package fogvm

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/fogvm/internal/blocks"
)

// The folder of a checkpoint has either a whole disk, diskFile, or what changed since the
// checkpoint before it, changesFile. Those with changes lie upon each other in the order of
// their Seq. When one is deleted, the next takes its files over as changesFile.1, .2 and so
// on, the newest first, and then makes one file of them.

const (
	changesFile = "changes"
	// droppedFile is checkpointFile, renamed where the disk was too full to write Dropped.
	droppedFile = "dropped.json"
)

// checkpointNote is what is written in a checkpoint's folder.
type checkpointNote struct {
	Checkpoint
	Seq     int    `json:"seq,omitempty"`
	Mark    string `json:"mark,omitempty"`    // of its copy, see shimRequest.Since
	Dropped bool   `json:"dropped,omitempty"` // it is deleted as soon as nobody needs its files
}

// savedCheckpoint is one as it lies on the disk.
type savedCheckpoint struct {
	checkpointNote
	dir   string
	files []string // with changes, the newest first; none: it has a whole disk
}

func (c savedCheckpoint) chained() bool { return len(c.files) > 0 }

// openCheckpoints finds all that are whole, deleted ones too that others need. Those with
// changes come first, the newest of them before the others.
func openCheckpoints(volumes string) ([]savedCheckpoint, error) {
	root := filepath.Join(volumes, checkpointsDir)
	entries, err := os.ReadDir(root)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("checkpoints: %w", err)
	}
	var out []savedCheckpoint
	for _, e := range entries {
		if !checkpointName.MatchString(e.Name()) {
			continue
		}
		c := savedCheckpoint{dir: filepath.Join(root, e.Name())}
		if c.files, err = changesIn(c.dir); err != nil {
			return nil, fmt.Errorf("checkpoint %s: %w", e.Name(), err)
		}
		if c.checkpointNote, err = readCheckpointNote(c.dir); err != nil && c.chained() {
			return nil, fmt.Errorf("checkpoint %s: %w", e.Name(), err) // others need it in its place
		}
		c.Name = e.Name()
		of := c.files
		if c.chained() {
			size, _, err := blocks.Look(c.files[0])
			if err != nil {
				return nil, fmt.Errorf("checkpoint %s: %w", c.Name, err)
			}
			c.Bytes = uint64(size)
		} else {
			of = []string{filepath.Join(c.dir, diskFile)}
			info, err := os.Stat(of[0])
			if err != nil {
				continue // it is not whole
			}
			c.Bytes = uint64(info.Size())
		}
		for _, path := range of {
			used, err := diskUse(path)
			if err != nil {
				return nil, err
			}
			c.Used += used
		}
		out = append(out, c)
	}
	slices.SortStableFunc(out, func(a, b savedCheckpoint) int { return b.Seq - a.Seq })
	return out, nil
}

func readCheckpointNote(dir string) (note checkpointNote, err error) {
	err = readJSONFile(filepath.Join(dir, checkpointFile), &note)
	if errors.Is(err, fs.ErrNotExist) && readJSONFile(filepath.Join(dir, droppedFile), &note) == nil {
		note.Dropped = true
		return note, nil
	}
	return note, err
}

// changesIn lists the files with changes in a checkpoint's folder, the newest first.
func changesIn(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var found []string
	for _, e := range entries {
		if e.Name() == changesFile || strings.HasPrefix(e.Name(), changesFile+".") {
			found = append(found, filepath.Join(dir, e.Name()))
		}
	}
	slices.SortFunc(found, func(a, b string) int { return changesNumber(a) - changesNumber(b) })
	return found, nil
}

// changesNumber reads the N of changesFile.N; the first has none.
func changesNumber(path string) int {
	n, err := strconv.Atoi(strings.TrimPrefix(filepath.Ext(path), "."))
	if err != nil {
		return 0
	}
	return n
}

// findCheckpoint returns the one of that name, and all.
func findCheckpoint(volumes, name string) (c savedCheckpoint, all []savedCheckpoint, err error) {
	all, err = openCheckpoints(volumes)
	if err != nil {
		return c, nil, err
	}
	i := slices.IndexFunc(all, func(c savedCheckpoint) bool { return c.Name == name && !c.Dropped })
	if i < 0 {
		return c, nil, fmt.Errorf("%s: %w", name, ErrNoCheckpoint)
	}
	return all[i], all, nil
}

// filesBelow are those that a checkpoint's content is made of, the newest first; nil: those
// of the newest.
func filesBelow(all []savedCheckpoint, top *savedCheckpoint) (out []string) {
	for _, c := range all {
		if c.chained() && (top == nil || c.Seq <= top.Seq) {
			out = append(out, c.files...)
		}
	}
	return out
}

// writeCheckpoint writes the disk that a checkpoint has into a file.
func writeCheckpoint(to, volumes, name string) error {
	c, all, err := findCheckpoint(volumes, name)
	if err != nil {
		return err
	}
	if !c.chained() {
		return copyFile(to, filepath.Join(c.dir, diskFile))
	}
	stack, err := blocks.OpenStack(filesBelow(all, &c))
	if err != nil {
		return err
	}
	out, err := os.OpenFile(to, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err == nil {
		err = stack.Write(out)
		err = errors.Join(err, syncFile(out), out.Close())
	}
	return errors.Join(err, stack.Close())
}

// dropCheckpoint is for who holds copying.
func (m *Manager) dropCheckpoint(volumes, name string) error {
	c, _, err := findCheckpoint(volumes, name)
	if err != nil {
		return err
	}
	if !c.chained() {
		return m.remove(c.dir)
	}
	c.Dropped = true
	note := filepath.Join(c.dir, checkpointFile)
	if err = saveJSONFile(note, c.checkpointNote); diskFull(err) {
		err = errors.Join(os.Rename(note, filepath.Join(c.dir, droppedFile)), syncFolder(c.dir))
	}
	if err != nil {
		return err
	}
	moment("checkpoint given up")
	return m.settleCheckpoints(volumes)
}

// settleCheckpoints deletes those that were dropped, and gives their files to the next ones.
// At each moment all others have what they had.
func (m *Manager) settleCheckpoints(volumes string) error {
	all, err := openCheckpoints(volumes)
	if err != nil {
		return err
	}
	var above *savedCheckpoint // the next newer one that stays
	for i := range all {
		c := &all[i]
		if !c.chained() {
			continue
		}
		if !c.Dropped {
			above = c
			if err := mergeChanges(c.dir); err != nil {
				return fmt.Errorf("checkpoint %s: %w", c.Name, err)
			}
			continue
		}
		if above != nil {
			if err := inherit(above.dir, c.dir); err != nil {
				return fmt.Errorf("checkpoint %s: %w", c.Name, err)
			}
		}
		if err := m.remove(c.dir); err != nil {
			return err
		}
	}
	return removeEmptyCheckpoints(volumes)
}

// removeEmptyCheckpoints frees the names of folders that an interruption left without data.
func removeEmptyCheckpoints(volumes string) error {
	entries, err := os.ReadDir(filepath.Join(volumes, checkpointsDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	errs := []error{err}
	for _, e := range entries {
		if !checkpointName.MatchString(e.Name()) {
			continue
		}
		dir := filepath.Join(volumes, checkpointsDir, e.Name())
		files, err := changesIn(dir)
		if _, diskErr := os.Lstat(filepath.Join(dir, diskFile)); err == nil && len(files) == 0 && errors.Is(diskErr, fs.ErrNotExist) {
			err = os.RemoveAll(dir)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// inherit moves the files of an older checkpoint below those of the next one.
func inherit(to, from string) error {
	files, err := changesIn(from)
	if err != nil {
		return err
	}
	for _, path := range files {
		last, err := changesIn(to)
		if err != nil {
			return err
		}
		n := changesNumber(last[len(last)-1]) + 1
		if err := os.Rename(path, filepath.Join(to, changesFile+"."+strconv.Itoa(n))); err != nil {
			return err
		}
		moment("its file is the next one's")
	}
	return mergeChanges(to)
}

// mergeChanges makes one file of those that a checkpoint has.
func mergeChanges(dir string) error {
	files, err := changesIn(dir)
	if err != nil || len(files) < 2 {
		return err
	}
	for _, lower := range files[1:] {
		err := blocks.Merge(files[0], lower)
		if errors.Is(err, blocks.ErrPinned) || diskFull(err) {
			break // several files have the same content; the next settleCheckpoints merges them
		}
		if err != nil {
			return err
		}
		moment("files merged")
	}
	return syncFolder(dir)
}
