package written

import (
	"io/fs"
	"path"
	"slices"

	"github.com/formthefog/formation/fogvm/guestwire/dbfiles"
)

// A start-up may fold a log into a snapshot, or copy a backup over a damaged file, and then delete or empty its source.
// The result is data, also at the path of a pack's file or of a start-up file.

// maxSources limits the entries that listSources reads of one folder, which may have many uploads.
const maxSources = 64

// listSources notes the sizes of the data that lies beside a pack's files or start-up files. Data that hides a pack's
// file is in d.sources already.
func (d *Disk) listSources() error {
	folders := map[string]bool{"/": true}
	for name := range d.StartUp { // any order: it fills a set
		folders[path.Dir(name)] = true
	}
	for name, o := range d.Covered { // any order: it fills a set
		if o.Access.Mode.IsDir() {
			folders[name] = true
		}
	}
	for folder := range folders { // any order: it fills a set
		left := maxSources
		err := d.upper.eachIn(folder, func(name string) error {
			if _, hides := d.Covered[name]; hides || d.StartUp[name] != (stamp{}) {
				return nil
			}
			if left--; left < 0 {
				return fs.SkipAll
			}
			e, err := d.upper.find(name)
			if e != nil {
				d.addSource(e)
			}
			return err
		})
		if err := ignore(err, fs.SkipAll); err != nil {
			return err
		}
	}
	return nil
}

// addSource omits a journal, whose content goes only to its database.
func (d *Disk) addSource(e *entry) {
	database, isJournal := dbfiles.DatabaseOf(e.name)
	if isJournal {
		found, err := d.upper.find(database)
		isJournal = err == nil && found != nil && found.mayBeDatabase()
	}
	if e.Mode().IsRegular() && e.Size() > 0 && !isJournal && d.counts(e, d.Mounted) {
		d.sources[e.name] = e.Size()
	}
}

// withoutMovedData returns those of the rewritten files that cannot have received data. It omits each file in whose
// folder data has gone or shrunk since Begin, and all files if the disk would have no data without them.
func (d *Disk) withoutMovedData(rewritten []*entry) ([]*entry, error) {
	if len(rewritten) == 0 {
		return nil, nil
	}
	drained, isRewritten := map[string]bool{}, map[string]bool{}
	for name, size := range d.sources { // any order: it fills a set
		e, err := d.upper.find(name)
		if err != nil {
			return nil, err
		} else if e == nil || e.Size() < size {
			drained[path.Dir(name)] = true
		}
	}
	rewritten = slices.DeleteFunc(rewritten, func(e *entry) bool { return drained[path.Dir(e.name)] })
	if witness, err := d.upper.findDirectly(d.Witness); witness != nil || err != nil {
		return rewritten, err
	}
	for _, e := range rewritten {
		isRewritten[e.name] = true
	}
	var kept []*entry
	err := d.eachWritten("/", d.Mounted, func(e *entry, c class) error {
		if c == data && !isRewritten[e.name] {
			kept = rewritten
			return fs.SkipAll
		}
		return nil
	})
	return kept, ignore(err, fs.SkipAll)
}
