package written

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
)

// maxDigested limits the size of a start-up file that has a stamp.Digest.
const maxDigested = 1 << 20

// Setup is what a release says about the files of a disk. Its paths are absolute.
type Setup struct {
	Ephemeral  []string // the owner gives these up at each new pack
	Mounted    []string // volumes and other mounts, which hide the disk's files
	Merged     []string // those of Mounted that show the owner's local files, and get no copy of the disk's
	Carried    []string // a seed takes over the disk's changes below these, so deletions there must stay known
	Workdir    string   // "" means the root
	Entrypoint []string
	Root       string // where the overlay is mounted; "" means the root
	// RefusesConflicts makes Begin refuse a conflict. Otherwise the data hides the pack's file.
	RefusesConflicts bool
}

// ErrFitAgain means that the release has other ephemeral or carried paths than Fit knew of. The next Fit knows them.
var ErrFitAgain = errors.New("the release has other ephemeral or carried paths")

// ConflictError lists the data at paths that a new pack changes.
type ConflictError []string

func (e ConflictError) Error() string { return guestwire.DescribeConflicts(e) }

// Disk follows what the programs of one run write. It is safe for concurrent use.
type Disk struct {
	mu sync.Mutex
	files
	root    tree       // the overlay
	move    *MoveError // that Begin has accepted
	began   time.Time  // by the clock of the file system
	hadData bool       // at Begin
	// hiders has the files that hid one of the pack at Begin, if the disk had data: the inode of a copy, or else 0.
	hiders     map[string]uint64
	sources    map[string]int64 // the sizes of some data at Begin; see listSources
	isStarting bool
	hasData    bool
}

// Begin accepts the pack that Fit has prepared the disk for. Call it before the agent writes to the root file system.
// hidden are the paths at which data may hide a changed file of that pack.
func Begin(home string, s Setup) (_ *Disk, hidden []string, err error) {
	f, err := openFiles(home)
	if err != nil {
		return nil, nil, err
	}
	f.Ephemeral, f.Carried = s.Ephemeral, s.Carried
	if next := f.Next; next != nil {
		if !next.fitsSetupOf(f.record) {
			if err := f.save(home); err != nil {
				return nil, nil, err
			}
			return nil, nil, ErrFitAgain
		}
		isMounted := func(name string) bool { return isWithin(name, s.Mounted) }
		conflicts := slices.DeleteFunc(next.Conflicts, isMounted)
		if s.RefusesConflicts && len(conflicts) > 0 {
			return nil, nil, ConflictError(conflicts)
		}
		hidden = append(conflicts, slices.DeleteFunc(next.Doubts, isMounted)...)
		for _, name := range conflicts {
			delete(f.StartUp, name) // the owner has called it data
		}
		f.accept(next)
	}
	d := &Disk{files: f, root: tree(s.Root), isStarting: true}
	places, err := f.findPlaces(s)
	if err == nil {
		d.move, err = f.findMove(places, s)
	}
	if err != nil {
		return nil, nil, err
	} else if d.move != nil && s.RefusesConflicts {
		return nil, nil, d.move
	}
	f.Places, f.Mounted, f.IsComplete = places, s.Mounted, false
	if err := d.takeStock(); err != nil {
		return nil, nil, err
	}
	f.Compared = 0
	return d, hidden, nil
}

// Move returns the move that Begin has not refused, or nil.
func (d *Disk) Move() *MoveError { return d.move }

// accept makes the record describe the pack of a fitting.
func (r *record) accept(next *fitting) {
	r.Pack, r.Layers, r.Next, r.Compared = next.Pack, next.Layers, nil, 0
	for name, o := range next.Covered { // any order: the entries are independent
		r.Covered[name] = o
		if o == (original{}) {
			delete(r.Covered, name)
		}
	}
	if gone := listSetAside(next.Steps); len(gone) > 0 {
		for name := range r.StartUp { // any order: the entries are independent
			if gone.covers(name) {
				r.StartUp[name] = stamp{}
			}
		}
		maps.DeleteFunc(r.Edited, func(name string, _ uint64) bool { return gone.covers(name) })
	}
}

// takeStock forgets the start-up files that have become data, before a program can change others.
func (d *Disk) takeStock() (err error) {
	if d.began, err = readClock(); err != nil {
		return err
	}
	for name, listed := range d.StartUp { // any order: a file that is forgotten was data before
		e, err := d.upper.find(name)
		c := data
		if e != nil && !e.IsDir() {
			c, err = d.classify(e)
		}
		if err != nil {
			return err
		}
		if c == data && (e != nil || listed != stamp{}) {
			delete(d.StartUp, name)
		}
	}
	level, err := d.findLevel()
	if d.hadData = level == codes.WrittenData; !d.hadData || err != nil {
		return err
	}
	d.hiders, d.sources = map[string]uint64{}, map[string]int64{}
	_, err = d.updateCovered(func(e *entry, c class) {
		d.hiders[e.name] = 0
		if c == copied {
			d.hiders[e.name] = e.stat().Ino
		} else if c == data {
			d.addSource(e)
		}
	})
	return errors.Join(err, d.listSources())
}

// findLevel counts each file that the record does not list as data. It stops at the first.
func (f files) findLevel() (codes.Written, error) {
	if f.Witness != "" {
		if e, err := f.upper.findDirectly(f.Witness); err == nil && e != nil && !e.IsDir() && f.counts(e, f.Mounted) {
			if c, err := f.classifyAlone(e); c == data && err == nil {
				return codes.WrittenData, nil
			}
		}
	}
	level := codes.WrittenNothing
	err := f.eachWritten("/", f.Mounted, func(e *entry, c class) error {
		if c == data {
			level, f.Witness = codes.WrittenData, e.name
			return fs.SkipAll
		}
		if !f.StartUp[e.name].IsGiven {
			level = codes.WrittenAtStartUp
		}
		return nil
	})
	return level, ignore(err, fs.SkipAll)
}

// StartPrograms prepares the files for the entrypoint's user, and records those that the agent has made since Begin.
// They are start-up files, but give no reason to keep a disk.
func (d *Disk) StartPrograms(user User) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	listErr := errors.Join(d.followUser(user), d.dateChanges(), d.listStartUp(time.Now(), true))
	if err := d.save(d.home); err != nil {
		return errors.Join(listErr, err)
	}
	return errors.Join(listErr, os.RemoveAll(filepath.Join(d.home, asideFolder)))
}

// EndStartUp records the start-up files. Whatever is written after the given time is data. Only the first call counts.
func (d *Disk) EndStartUp(at time.Time) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.isStarting {
		return nil
	}
	d.isStarting = false
	err := d.listStartUp(at, false)
	if d.Compared = d.began.UnixNano(); at.After(d.began) {
		d.Compared = at.UnixNano()
	}
	return errors.Join(err, d.save(d.home))
}

// listStartUp adds the files that were last changed before a time.
func (d *Disk) listStartUp(before time.Time, isGiven bool) error {
	isMapped := func(string) bool { return false }
	if !isGiven {
		mapped := sync.OnceValue(listMapped)
		isMapped = func(name string) bool { return mapped()[name] }
	}
	add := func(e *entry, c class) error {
		if c != data || time.Unix(e.stat().Ctim.Unix()).After(before) || isMapped(e.name) {
			return nil
		}
		return d.addStartUp(e, isGiven)
	}
	switch {
	case d.hadData:
		return d.eachRewritten(add)
	case !isGiven:
		if _, err := d.updateCovered(func(*entry, class) {}); err != nil {
			return err
		}
	}
	return d.eachWritten("/", d.Mounted, add)
}

// eachRewritten visits the files that may be start-up files on a disk that had data. There, a new file may be data under
// a new name. So it visits only the paths of earlier start-up files, and the files that have just begun to differ from
// the pack's. It omits an older file that a program has moved to such a path.
func (d *Disk) eachRewritten(visit func(*entry, class) error) error {
	names := slices.Collect(maps.Keys(d.StartUp))
	_, err := d.updateCovered(func(e *entry, c class) {
		if inode, didHide := d.hiders[e.name]; c == data && (!didHide || inode != 0) {
			names = append(names, e.name)
		}
	})
	if err != nil {
		return err
	}
	var rewritten []*entry
	for _, name := range names {
		e, err := d.upper.find(name)
		if err != nil {
			return err
		} else if e == nil || e.IsDir() {
			continue
		}
		c, err := d.classifyAlone(e)
		if inode := e.stat().Ino; err == nil && c == data && (inode == d.StartUp[name].Inode || inode == d.hiders[name] || e.isBornSince(d.began)) {
			rewritten = append(rewritten, e)
		}
		if err != nil {
			return err
		}
	}
	rewritten, err = d.withoutMovedData(rewritten)
	for _, e := range rewritten {
		err = errors.Join(err, visit(e, data))
	}
	return err
}

func (d *Disk) addStartUp(e *entry, isGiven bool) (err error) {
	listed := e.stamp()
	if _, hides := d.Covered[e.name]; hides && e.Size() <= maxDigested {
		if listed.Digest, err = e.digest(); err != nil {
			return ignore(err, fs.ErrNotExist)
		}
		if now, err := d.upper.find(e.name); now == nil || now.stamp() != e.stamp() { // the digest may be that of data
			return err
		}
	}
	listed.IsGiven = isGiven
	d.StartUp[e.name] = listed
	return nil
}

// Level reads the disk, until it has found data once.
func (d *Disk) Level() (codes.Written, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.hadData || d.hasData {
		return codes.WrittenData, nil
	}
	level, err := d.findLevel()
	if err != nil {
		return "", err
	}
	if level == codes.WrittenData && d.isStarting {
		return codes.WrittenAtStartUp, nil
	}
	d.hasData = level == codes.WrittenData
	return level, nil
}

// Record notes which files of the pack the disk hides, for the Fit of the next pack. isLast means that no program runs
// any more.
func (d *Disk) Record(isLast bool) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	now, err := readClock()
	if err != nil {
		return err
	}
	isChanged, err := d.updateCovered(func(*entry, class) {})
	if err == nil && !d.isStarting {
		d.Compared = max(d.Compared, now.UnixNano())
	}
	isNoted, codeErr := d.noteCode()
	if !isLast && !isChanged && !isNoted {
		return errors.Join(err, codeErr)
	}
	d.IsComplete = isLast && err == nil
	return errors.Join(err, codeErr, d.save(d.home))
}

// FindConflict returns the path of the data that would hide a file of a later pack, or "". The caller omits the paths
// that the later release gives up or mounts over.
func (d *Disk) FindConflict(next guestwire.PackFile) (string, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	own, err := d.findHider(next.Path)
	if own == nil || own.isWhiteout() {
		return "", err
	}
	if follows, err := d.followsDatabase(own.name); follows || err != nil {
		return "", err
	}
	if isNeeded, err := d.mustStay(own); !isNeeded || err != nil {
		return "", err
	}
	present, err := d.pack.findDirectly(next.Path)
	if err != nil {
		return "", err
	}
	for _, e := range []*entry{present, own} {
		if e == nil || e.IsDir() || e.name != next.Path || e.Mode().IsRegular() && e.Size() != next.Size {
			continue
		}
		if digest, err := e.digest(); digest == next.Digest || err != nil {
			return "", ignore(err, fs.ErrNotExist)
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
		if own == nil || isNoise(at, own.Mode()) || d.isFrameworkCache(own) {
			return nil, err
		}
		if at == name || !own.isTransparent() {
			return own, nil
		}
	}
	return nil, nil
}
