package disks

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/internal/durable"
)

// A checkpoint's folder contains its parts either whole, or as the blocks changed since the previous
// checkpoint; see part.go. Checkpoints with changes of a part form a chain, ordered by Seq. When
// one is deleted, the next takes over its files as changesFile.1, .2 and so on, newest first, and
// then merges them into one file.

const (
	changesFile = "changes"
	// checkpointFile is renamed to droppedFile if the disk is too full to write Dropped.
	droppedFile = "dropped.json"
)

type checkpointNote struct {
	Checkpoint
	Seq      int    `json:"seq,omitempty"`
	Mark     string `json:"mark,omitempty"`      // identifies its copy; see CopyRequest.Since
	DiskMark string `json:"disk_mark,omitempty"` // like Mark, for its copy of the disk
	Dropped  bool   `json:"dropped,omitempty"`   // deleted, but later checkpoints may need its files
	// These tell which files it was made with, so that a missing or shorter one shows. A stored note may lack them.
	WholeBytes [partCount]uint64 `json:"whole_bytes,omitzero"`
	HasChanges [partCount]bool   `json:"has_changes,omitzero"`
}

// saveNewNote writes the note of a checkpoint whose files are all in dir.
func saveNewNote(dir string, note checkpointNote) error {
	for p := range partCount {
		note.WholeBytes[p], _ = diskSizes(filepath.Join(dir, wholeFiles[p]))
		note.HasChanges[p] = exists(filepath.Join(dir, changesFiles[p]))
	}
	return durable.SaveJSON(filepath.Join(dir, checkpointFile), note)
}

type savedCheckpoint struct {
	checkpointNote
	dir   string
	parts [partCount]savedPart
}

func (c savedCheckpoint) isChained() bool {
	return len(c.parts[volumesPart].files)+len(c.parts[diskPart].files) > 0
}

// openCheckpoints lists all complete checkpoints, including dropped ones that others still need.
// The chained ones come first, newest first.
func openCheckpoints(volumes string) (all []savedCheckpoint, err error) {
	for range 10 { // unless the caller has the replica's lock, a merge or a repair may remove files meanwhile
		if all, err = scanCheckpoints(volumes); !errors.Is(err, fs.ErrNotExist) {
			break
		}
	}
	return all, err
}

func scanCheckpoints(volumes string) ([]savedCheckpoint, error) {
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
		for p := range partCount {
			if c.parts[p], err = readPart(c.dir, p); err != nil {
				return nil, fmt.Errorf("checkpoint %s: %w", e.Name(), err)
			}
		}
		c.checkpointNote, err = readCheckpointNote(c.dir)
		isNoteLost := isStructural(err) || errors.Is(err, fs.ErrNotExist) && exists(c.dir)
		if isNoteLost {
			c.checkpointNote = checkpointNote{}
		} else if err != nil && c.isChained() {
			return nil, fmt.Errorf("checkpoint %s: %w", e.Name(), err) // the chain needs its Seq
		}
		c.markMissingFiles(isNoteLost)
		c.Name = e.Name()
		volumes, disk := c.parts[volumesPart], c.parts[diskPart]
		c.Bytes, c.DiskBytes, c.Used = volumes.bytes, disk.bytes, volumes.used+disk.used
		if c.Bytes+c.DiskBytes > 0 || volumes.isDamaged || disk.isDamaged { // otherwise it is incomplete
			out = append(out, c)
		}
	}
	loseDependents(out)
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

// changesIn lists a part's changes files in a checkpoint's folder, newest first.
func changesIn(dir string, p part) ([]string, error) { return filesIn(dir, changesFiles[p]) }

func filesIn(dir, name string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var found []string
	for _, e := range entries {
		if e.Name() == name || strings.HasPrefix(e.Name(), name+".") {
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

// WriteCheckpoint writes the volumes' disk of a checkpoint in the folder volumes to the file to.
func WriteCheckpoint(to, volumes, name string) error {
	c, all, err := findCheckpoint(volumes, name)
	if err = cmp.Or(err, c.refuseDamaged(false)); err != nil {
		return err
	}
	return c.writePart(to, all, volumesPart)
}

// partsToUse returns the volumes, if c has any, and with withDisk its disk. It never returns none.
func (c savedCheckpoint) partsToUse(withDisk bool) (parts []part, err error) {
	switch err := c.refuseDamaged(withDisk); {
	case err != nil:
		return nil, err
	case withDisk && c.DiskBytes == 0:
		return nil, fmt.Errorf("checkpoint %s does not include the disk", c.Name)
	case withDisk:
		parts = append(parts, diskPart)
	case c.Bytes == 0:
		return nil, fmt.Errorf("checkpoint %s has no volumes, only a disk; use it with form checkpoint restore, in a current version of form", c.Name)
	}
	if c.Bytes > 0 {
		parts = append(parts, volumesPart)
	}
	return parts, nil
}

func (c savedCheckpoint) writePart(to string, all []savedCheckpoint, p part) error {
	if whole := c.parts[p].whole; whole != "" {
		return durable.CopyFile(to, whole)
	}
	stack, err := c.openStack(all, p)
	if err != nil {
		return err
	}
	out, err := os.OpenFile(to, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err == nil {
		err = cmp.Or(stack.Verify(), stack.Write(out)) // a standby has not checked it before it takes over
		err = errors.Join(err, durable.SyncFile(out), out.Close())
	}
	return errors.Join(err, stack.Close())
}

// dropCheckpoint needs the replica's lock.
func (s *Store) dropCheckpoint(volumes, name string) error {
	if _, err := openToChange(volumes); err != nil { // without it, others would seem to build on nothing
		return err
	}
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
	all, err := openToChange(volumes)
	if err != nil {
		return err
	}
	var newer []savedCheckpoint // those that stay
	for _, c := range all {
		if !c.isChained() && !c.Dropped {
			continue
		}
		for p := range partCount {
			switch above := chainOf(newer, p, c.parts[p].bytes); {
			case len(c.parts[p].files) == 0:
			case !c.Dropped:
				err = mergeChanges(c.dir, p)
			case len(above) > 0:
				err = inheritChanges(above[len(above)-1].dir, c.dir, p)
			}
			if err != nil {
				return fmt.Errorf("checkpoint %s: %w", c.Name, err)
			}
		}
		if !c.Dropped {
			newer = append(newer, c)
		} else if err := s.RemoveDir(c.dir); err != nil {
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
		empty := true
		note, _ := readCheckpointNote(dir) // without one, only the files count
		for p := range partCount {
			files, err := changesIn(dir, p)
			errs = append(errs, err)
			hasFiles := len(files) > 0 || exists(filepath.Join(dir, wholeFiles[p])) || exists(filepath.Join(dir, damageFiles[p]))
			empty = empty && err == nil && !hasFiles && !note.isCutOff(dir, p)
		}
		if empty {
			errs = append(errs, os.RemoveAll(dir))
		}
	}
	return errors.Join(errs...)
}

// inheritChanges moves the files of an older checkpoint below those of the next one.
func inheritChanges(to, from string, p part) error {
	files, err := changesIn(from, p)
	if err != nil {
		return err
	}
	for _, path := range files {
		last, err := changesIn(to, p)
		if err != nil {
			return err
		}
		n := changesNumber(last[len(last)-1]) + 1
		if err := os.Rename(path, filepath.Join(to, changesFiles[p]+"."+strconv.Itoa(n))); err != nil {
			return err
		}
		durable.CrashPoint("its file is the next one's")
	}
	return mergeChanges(to, p)
}

func mergeChanges(dir string, p part) error {
	files, err := changesIn(dir, p)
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
