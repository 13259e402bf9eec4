// Package backupfile recognises the files that form backups create writes, so that builds can leave them out. A
// backup in an app's folder would otherwise change the next pack, which replaces the app's disk. The package reads
// only a file's name and first bytes: it needs no key, and verifies nothing.
package backupfile

import (
	"io"
	"io/fs"
	"path"
	"regexp"
	"strings"
)

// suffix ends each name that form chooses or suggests for a backup.
const suffix = ".backup"

// unfinished matches the hidden name that a backup has while it is written, and keeps if form is killed.
var unfinished = regexp.MustCompile(`^\..+\.backup-[0-9]+$`)

// header begins a file that age has encrypted to an owner's key. PostgreSQL's dumps often have the same suffix.
const header = "age-encryption.org/v1\n-> ssh-ed25519 "

// Is reports whether a path of folder is a backup, whole or not. An unreadable file is none, so that its reader reports
// the error.
func Is(folder fs.FS, name string) bool {
	if !strings.HasSuffix(name, suffix) {
		return unfinished.MatchString(path.Base(name))
	}
	if info, err := fs.Lstat(folder, name); err != nil || !info.Mode().IsRegular() {
		return false // opening a pipe would wait for its writer
	}
	file, err := folder.Open(name)
	if err != nil {
		return false
	}
	defer file.Close()
	start := make([]byte, len(header))
	_, err = io.ReadFull(file, start)
	return err == nil && string(start) == header
}
