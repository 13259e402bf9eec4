package written

import (
	"errors"

	"github.com/formthefog/formation/fogvm/guestwire/dbfiles"
)

// mayBeDatabase reports whether the entry consists of whole pages. That spares most files a search for journals.
func (e *entry) mayBeDatabase() bool {
	const smallestPage = 512
	return e.Mode().IsRegular() && e.Size() > 0 && e.Size()%smallestPage == 0
}

// isEmptyJournal also holds for the whiteout of a journal.
func (e *entry) isEmptyJournal() bool {
	_, isJournal := dbfiles.DatabaseOf(e.name)
	return isJournal && e.Size() == 0
}

// listJournals returns the files and whiteouts beside the entry that have the name of its journal.
func (e *entry) listJournals() (journals []*entry, err error) {
	if !e.mayBeDatabase() {
		return nil, nil
	}
	for _, suffix := range dbfiles.JournalSuffixes {
		journal, findErr := e.tree.find(e.name + suffix)
		err = errors.Join(err, findErr)
		if journal != nil && (journal.Mode().IsRegular() || journal.isWhiteout()) {
			journals = append(journals, journal)
		}
	}
	return journals, err
}

// followsDatabase reports whether a path is that of the journal of a database that a program has written to.
func (f files) followsDatabase(name string) (bool, error) {
	name, isJournal := dbfiles.DatabaseOf(name)
	if !isJournal {
		return false, nil
	}
	database, err := f.upper.findDirectly(name)
	if database == nil || !database.mayBeDatabase() {
		return false, err
	}
	c, err := f.classify(database)
	return c != copied, err
}
