package disks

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
	"github.com/formthefog/formation/fogvm/internal/durable"
)

// A checkpoint's folder contains either a whole disk (DiskFile) or the blocks changed since the
// previous checkpoint (changesFile). Checkpoints with changes form a chain, ordered by Seq. When
// one is deleted, the next takes over its files as changesFile.1, .2 and so on, newest first, and
// then merges them into one file.

const (
	changesFile = "changes"
	// checkpointFile is renamed to droppedFile if the disk is too full to write Dropped.
	droppedFile = "dropped.json"
)

type checkpointNote struct {
	Checkpoint
	Seq     int    `json:"seq,omitempty"`
	Mark    string `json:"mark,omitempty"`    // identifies its copy; see CopyRequest.Since
	Dropped bool   `json:"dropped,omitempty"` // deleted, but later checkpoints may need its files
}

type savedCheckpoint struct {
	checkpointNote
	dir   string
	files []string // changes files, newest first; none: it has a whole disk
}

func (c savedCheckpoint) isChained() bool { return len(c.files) > 0 }

// openCheckpoints lists all complete checkpoints, including dropped ones that others still need.
// The chained ones come first, newest first.
func openCheckpoints(volumes string) ([]savedCheckpoint, error) {
	root := filepath.Join(volumes, checkpointsDir)
	entries, err := durable.ReadDirIfExists(root)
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
		if c.checkpointNote, err = readCheckpointNote(c.dir); err != nil && c.isChained() {
			return nil, fmt.Errorf("checkpoint %s: %w", e.Name(), err) // the chain needs its Seq
		}
		c.Name = e.Name()
		of := c.files
		if c.isChained() {
			size, _, err := blocks.Stat(c.files[0])
			if err != nil {
				return nil, fmt.Errorf("checkpoint %s: %w", c.Name, err)
			}
			c.Bytes = uint64(size)
		} else {
			of = []string{filepath.Join(c.dir, DiskFile)}
			info, err := os.Stat(of[0])
			if err != nil {
				continue // incomplete
			}
			c.Bytes = uint64(info.Size())
		}
		for _, path := range of {
			used, err := allocatedBytes(path)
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
	err = durable.ReadJSON(filepath.Join(dir, checkpointFile), &note)
	if errors.Is(err, fs.ErrNotExist) && durable.ReadJSON(filepath.Join(dir, droppedFile), &note) == nil {
		note.Dropped = true
		return note, nil
	}
	return note, err
}

// changesIn lists the changes files in a checkpoint's folder, newest first.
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

// changesNumber returns the N of changesFile.N, or 0 for changesFile itself.
func changesNumber(path string) int {
	n, err := strconv.Atoi(strings.TrimPrefix(filepath.Ext(path), "."))
	if err != nil {
		return 0
	}
	return n
}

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

// filesBelow returns the files that make up top (nil: the newest checkpoint), newest first.
func filesBelow(all []savedCheckpoint, top *savedCheckpoint) (out []string) {
	for _, c := range all {
		if c.isChained() && (top == nil || c.Seq <= top.Seq) {
			out = append(out, c.files...)
		}
	}
	return out
}

// WriteCheckpoint writes the disk of a checkpoint in the folder volumes to the file to.
func WriteCheckpoint(to, volumes, name string) error {
	c, all, err := findCheckpoint(volumes, name)
	if err != nil {
		return err
	}
	if !c.isChained() {
		return durable.CopyFile(to, filepath.Join(c.dir, DiskFile))
	}
	stack, err := blocks.OpenStack(filesBelow(all, &c))
	if err != nil {
		return err
	}
	out, err := os.OpenFile(to, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err == nil {
		err = stack.Write(out)
		err = errors.Join(err, durable.SyncFile(out), out.Close())
	}
	return errors.Join(err, stack.Close())
}

// dropCheckpoint needs the replica's lock.
func (s *Store) dropCheckpoint(volumes, name string) error {
	c, _, err := findCheckpoint(volumes, name)
	if err != nil {
		return err
	}
	if !c.isChained() {
		return s.RemoveDir(c.dir)
	}
	c.Dropped = true
	note := filepath.Join(c.dir, checkpointFile)
	if err = durable.SaveJSON(note, c.checkpointNote); isDiskFull(err) {
		err = errors.Join(os.Rename(note, filepath.Join(c.dir, droppedFile)), durable.SyncFolder(c.dir))
	}
	if err != nil {
		return err
	}
	durable.CrashPoint("checkpoint given up")
	return s.compactCheckpoints(volumes)
}

// compactCheckpoints deletes dropped checkpoints and passes their files to the next newer ones. The
// content of all other checkpoints is intact after every step.
func (s *Store) compactCheckpoints(volumes string) error {
	all, err := openCheckpoints(volumes)
	if err != nil {
		return err
	}
	var above *savedCheckpoint // the next newer one that stays
	for i := range all {
		c := &all[i]
		if !c.isChained() {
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
			if err := inheritChanges(above.dir, c.dir); err != nil {
				return fmt.Errorf("checkpoint %s: %w", c.Name, err)
			}
		}
		if err := s.RemoveDir(c.dir); err != nil {
			return err
		}
	}
	return removeEmptyCheckpoints(volumes)
}

// removeEmptyCheckpoints frees the names of folders that an interruption left without data.
func removeEmptyCheckpoints(volumes string) error {
	entries, err := durable.ReadDirIfExists(filepath.Join(volumes, checkpointsDir))
	errs := []error{err}
	for _, e := range entries {
		if !checkpointName.MatchString(e.Name()) {
			continue
		}
		dir := filepath.Join(volumes, checkpointsDir, e.Name())
		files, err := changesIn(dir)
		if _, diskErr := os.Lstat(filepath.Join(dir, DiskFile)); err == nil && len(files) == 0 && errors.Is(diskErr, fs.ErrNotExist) {
			err = os.RemoveAll(dir)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// inheritChanges moves the files of an older checkpoint below those of the next one.
func inheritChanges(to, from string) error {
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
		durable.CrashPoint("its file is the next one's")
	}
	return mergeChanges(to)
}

func mergeChanges(dir string) error {
	files, err := changesIn(dir)
	if err != nil || len(files) < 2 {
		return err
	}
	for _, lower := range files[1:] {
		err := blocks.Merge(files[0], lower)
		if errors.Is(err, blocks.ErrPinned) || isDiskFull(err) {
			break // the content is the same unmerged; the next compactCheckpoints retries
		}
		if err != nil {
			return err
		}
		durable.CrashPoint("files merged")
	}
	return durable.SyncFolder(dir)
}
