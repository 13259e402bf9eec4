package written

import (
	"errors"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/internal/protocol/guestwire"
)

// Setup is what a release says about the files of a disk. Its paths are absolute.
type Setup struct {
	Ephemeral []string // the owner gives these up at each new pack
	Mounted   []string // volumes and other mounts, which hide the disk's files
	// GuardsData makes Begin refuse a conflict. Otherwise the data hides the pack's file.
	GuardsData bool
}

// ErrFitAgain means that the release has other ephemeral paths than Fit knew of. The next Fit knows them.
var ErrFitAgain = errors.New("the release has other ephemeral paths")

// ConflictError lists the data at paths that a new pack changes.
type ConflictError []string

func (e ConflictError) Error() string { return guestwire.DescribeConflicts(e) }

// Disk follows what the programs of one run write. It is safe for concurrent use.
type Disk struct {
	mu sync.Mutex
	files
	hadData bool // at Begin
	// coveredBefore is record.Covered at Begin.
	coveredBefore map[string]original
	isStarting    bool
	level         codes.Written
}

// Begin accepts the pack that Fit has prepared the disk for. Call it before the agent writes to the root file system.
// hidden are the paths at which data may hide a changed file of that pack.
func Begin(home string, s Setup) (_ *Disk, hidden []string, err error) {
	f, err := openFiles(home)
	if err != nil {
		return nil, nil, err
	}
	fitsAgain := f.Next != nil && f.Layers != "" && !slices.Equal(f.Ephemeral, s.Ephemeral)
	f.Ephemeral, f.Mounted = s.Ephemeral, s.Mounted
	if fitsAgain {
		if err := f.save(home); err != nil {
			return nil, nil, err
		}
		return nil, nil, ErrFitAgain
	}
	if next := f.Next; next != nil {
		isMounted := func(name string) bool { return isWithin(name, s.Mounted) }
		conflicts := slices.Sorted(slices.Values(slices.DeleteFunc(next.Conflicts, isMounted)))
		if s.GuardsData && len(conflicts) > 0 {
			return nil, nil, ConflictError(conflicts)
		}
		hidden = append(conflicts, slices.DeleteFunc(next.Doubts, isMounted)...)
		f.Layers, f.Covered, f.Next = next.Layers, nil, nil
	}
	d := &Disk{files: f, isStarting: true}
	if err := d.takeStock(); err != nil {
		return nil, nil, err
	}
	return d, hidden, nil
}

// takeStock forgets the start-up files that have become data, before a program can change others.
func (d *Disk) takeStock() (err error) {
	maps.DeleteFunc(d.StartUp, func(name string, listed stamp) bool {
		e, findErr := d.upper.find(name)
		err = errors.Join(err, findErr)
		return e == nil && listed != stamp{} || e != nil && !d.isStartUp(e)
	})
	if err == nil {
		d.hadData, err = d.hasDataBelow("/")
	}
	if err == nil {
		d.Covered, err = d.listCovered()
	}
	d.coveredBefore, d.IsComplete = d.Covered, false
	return err
}

// StartPrograms records the files that the agent has made since Begin. They are start-up files, but give no reason to
// keep a disk.
func (d *Disk) StartPrograms() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return errors.Join(d.listStartUp(time.Now(), true), d.save(d.home))
}

// EndStartUp records the start-up files. Whatever is written after the given time is data. Only the first call counts.
func (d *Disk) EndStartUp(at time.Time) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.isStarting {
		return nil
	}
	d.isStarting = false
	return errors.Join(d.listStartUp(at, false), d.save(d.home))
}

// listStartUp adds the files that were last changed before a time. On a disk that had data, a new file may be data
// under a new name. There it adds only the known paths, and files that have just begun to hide the pack's.
func (d *Disk) listStartUp(before time.Time, isGiven bool) (err error) {
	add := func(e *entry) error {
		if e != nil && !e.IsDir() && !d.isStartUp(e) && !time.Unix(e.stat().Ctim.Unix()).After(before) {
			listed := e.stamp()
			listed.IsGiven = isGiven
			d.StartUp[e.name] = listed
		}
		return nil
	}
	if d.Covered, err = d.listCovered(); err != nil {
		return err
	}
	if !d.hadData {
		return d.eachWritten("/", add)
	}
	names := slices.Collect(maps.Keys(d.StartUp))
	for name, o := range d.Covered { // any order: the files are independent
		if _, was := d.coveredBefore[name]; !was && o.Digest != "" {
			names = append(names, name)
		}
	}
	for _, name := range names {
		e, findErr := d.upper.find(name)
		err = errors.Join(err, findErr, add(e))
	}
	return err
}

// Level reads the disk, until it has found data once.
func (d *Disk) Level() (codes.Written, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.hadData || d.level == codes.WrittenData {
		return codes.WrittenData, nil
	}
	level := codes.WrittenNothing
	err := d.eachWritten("/", func(e *entry) error {
		switch isListed := d.isStartUp(e); {
		case !isListed && !d.isStarting:
			level = codes.WrittenData
			return fs.SkipAll
		case !isListed || !d.StartUp[e.name].IsGiven:
			level = codes.WrittenAtStartUp
		}
		return nil
	})
	if err != nil && !errors.Is(err, fs.SkipAll) {
		return "", err
	}
	d.level = level
	return level, nil
}

// Record notes which files of the pack the disk hides, for the Fit of the next pack. isLast means that no program runs
// any more.
func (d *Disk) Record(isLast bool) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	covered, err := d.listCovered()
	if err != nil || !isLast && maps.Equal(covered, d.Covered) {
		return err
	}
	d.Covered, d.IsComplete = covered, isLast
	return d.save(d.home)
}

// FindConflict returns the path of the data that would hide a file of a later pack, or "".
func (d *Disk) FindConflict(next guestwire.PackFile) (string, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	own, err := d.findHider(next.Path)
	if own == nil || own.isWhiteout() {
		return "", err
	}
	present, err := d.pack.findDirectly(next.Path)
	if err != nil {
		return "", err
	}
	if isData, err := d.isData(own, present != nil && own.isCopyOf(present.original())); !isData || err != nil {
		return "", err
	}
	for _, e := range []*entry{present, own} {
		if e == nil || e.IsDir() || e.name != next.Path || e.Mode().IsRegular() && e.Size() != next.Size {
			continue
		}
		if digest, err := e.digest(); digest == next.Digest || err != nil {
			return "", err
		}
	}
	return own.name, nil
}

// findHider returns the entry of the disk that would hide a pack's file at a path, unless that entry is noise.
func (d *Disk) findHider(name string) (*entry, error) {
	at := "/"
	for part := range strings.SplitSeq(strings.TrimPrefix(name, "/"), "/") {
		at = path.Join(at, part)
		own, err := d.upper.find(at)
		if own == nil || d.isNoise(at, own.Mode()) {
			return nil, err
		}
		if at == name || !own.mergesWith(own) {
			return own, nil
		}
	}
	return nil, nil
}
