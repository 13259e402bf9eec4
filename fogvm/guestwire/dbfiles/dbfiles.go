// Package dbfiles tells by their names which files make up one database. Such files fit only each other: a mix of
// two versions loses rows, or is damaged.
package dbfiles

import (
	"path"
	"slices"
	"strings"
)

// JournalSuffixes follow the name of a database of SQLite or DuckDB. Its journal has a part of its content.
var JournalSuffixes = []string{"-wal", "-journal", ".wal"}

// DatabaseOf returns the path of the database whose journal would have this path.
func DatabaseOf(name string) (database string, isJournal bool) {
	for _, suffix := range JournalSuffixes {
		if database, ok := strings.CutSuffix(name, suffix); ok {
			return database, true
		}
	}
	return "", false
}

// markers are files of LevelDB and its heirs, Badger, Redis, Lucene, WiredTiger, PostgreSQL, MySQL and MariaDB.
var markers = []string{
	"MANIFEST-[0-9]*", "KEYREGISTRY", "*.aof.manifest", "write.lock", "WiredTiger", "pg_control", "ibdata1", "ib_logfile0", "aria_log_control",
}

// MarksFolder reports whether all files beside this one belong to one database.
func MarksFolder(name string) bool {
	return slices.ContainsFunc(markers, func(pattern string) bool {
		matches, _ := path.Match(pattern, path.Base(name)) // the patterns are valid
		return matches
	})
}
