package seed

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"syscall"
)

type kind uint8

const (
	absent kind = iota
	file
	folder
	link
	other // a socket, pipe or device
)

func kindOf(info fs.FileInfo) kind {
	switch info.Mode().Type() {
	case 0:
		return file
	case fs.ModeDir:
		return folder
	case fs.ModeSymlink:
		return link
	}
	return other
}

// entry is the state of one path. The zero entry is an absent one.
type entry struct {
	Kind kind   `json:"kind,omitempty"`
	Sum  string `json:"sum,omitempty"` // of a file's content or a link's target
	Exec bool   `json:"exec,omitempty"`
	// Adopted means that the app had written this content before the seed had it. Deleting the local
	// file then deletes nothing: it may have been a download.
	Adopted bool `json:"adopted,omitempty"`
	Upload  bool `json:"upload,omitempty"` // see Notes
}

func (e entry) hasContentOf(o entry) bool { return e.Kind == o.Kind && e.Sum == o.Sum }
func (e entry) equals(o entry) bool       { return e.hasContentOf(o) && e.Exec == o.Exec }

var emptyFile = newItem(nil).entry

// item is an entry of a seed, and the place of its content.
type item struct {
	entry
	from    string // "": content
	info    fs.FileInfo
	content []byte
}

func newItem(content []byte) item {
	return item{Kind: file, Sum: hashText(string(content)), content: content}
}

func readEntry(name string, info fs.FileInfo) (entry, error) {
	e := entry{Kind: kindOf(info)}
	switch e.Kind {
	case link:
		target, err := os.Readlink(name)
		e.Sum = hashText(target)
		return e, err
	case file:
		f, err := os.Open(name)
		if err != nil {
			return e, err
		}
		defer f.Close()
		sum := sha256.New()
		_, err = io.Copy(sum, f)
		e.Sum, e.Exec = hex.EncodeToString(sum.Sum(nil)), info.Mode()&0o111 != 0
		return e, err
	}
	return e, nil
}

// walkTree visits top and all below it. top has the relative path as.
func walkTree(top, as string, visit func(name, rel string, info fs.FileInfo) error) error {
	return filepath.Walk(top, func(name string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		return visit(name, path.Join(as, "./"+name[len(top):]), info)
	})
}

// listTree adds the files, folders and links of a tree to items.
func listTree(items map[string]item, top, as string) error {
	return walkTree(top, as, func(name, rel string, info fs.FileInfo) error {
		if rel == "." || kindOf(info) == other {
			return nil
		}
		e, err := readEntry(name, info)
		items[rel] = item{entry: e, from: name, info: info}
		return err
	})
}

// writeTo creates a file or link with the item's content.
func (i item) writeTo(name string) error {
	switch {
	case i.from == "":
		return os.WriteFile(name, i.content, 0o600)
	case i.Kind == link:
		target, err := os.Readlink(i.from)
		if err != nil {
			return err
		}
		return os.Symlink(target, name)
	}
	from, err := os.Open(i.from)
	if err != nil {
		return err
	}
	defer from.Close()
	to, err := os.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(to, from)
	return errors.Join(err, to.Close())
}

func ownerOf(info fs.FileInfo) (uid, gid int) {
	st := info.Sys().(*syscall.Stat_t)
	return int(st.Uid), int(st.Gid)
}

func setExec(mode fs.FileMode, exec bool) fs.FileMode {
	if exec {
		return mode | mode&0o444>>2
	}
	return mode &^ 0o111
}
