package seed

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
)

// A state file has two JSON values: a header, and a list of records. Most boots read only the
// header. Paths are bytes, because a file's name need not be UTF-8.
type header struct {
	Stamp     string         `json:"stamp"` // of the seed; "" during a merge
	User      int            `json:"user"`  // the last user other than root for whom the files were prepared
	Conflicts []openConflict `json:"conflicts,omitempty"`
	Handover  string         `json:"handover,omitempty"` // the last one of the Notes
}

// openConflict is a conflict whose copy the user has not removed yet.
type openConflict struct {
	Path   []byte `json:"path"`
	Copy   []byte `json:"copy"`
	Entry  entry  `json:"entry"`  // of the copy
	Origin entry  `json:"origin"` // the seed's version that the app has changed
}

type record struct {
	Path []byte `json:"path"`
	Base entry  `json:"base,omitzero"`  // in the last seed that was merged completely
	Next *entry `json:"next,omitempty"` // in the seed of an interrupted merge, if it differs
}

var errDamaged = errors.New("the state of the last merge is damaged")

func isInside(name []byte) bool {
	return filepath.IsLocal(string(name)) && path.Clean(string(name)) == string(name) && string(name) != "." && !slices.Contains(name, 0)
}

// decodeState reads a header, and if withRecords also the records.
func decodeState(r io.Reader, withRecords bool) (h header, records []record, err error) {
	d := json.NewDecoder(r)
	if err = d.Decode(&h); err == nil && withRecords {
		err = d.Decode(&records)
	}
	if _, ok := errors.AsType[*fs.PathError](err); ok {
		return header{}, nil, err
	}
	if err != nil || slices.ContainsFunc(records, func(r record) bool { return !isInside(r.Path) }) ||
		slices.ContainsFunc(h.Conflicts, func(c openConflict) bool { return !isInside(c.Path) || !isInside(c.Copy) }) {
		return header{}, nil, errors.Join(errDamaged, err)
	}
	return h, records, nil
}

// readState treats a damaged state as none. Every file then counts as the app's.
func (m *merge) readState(withRecords bool) (header, []record, error) {
	f, err := os.Open(m.stateFile)
	if m.isNew = errors.Is(err, fs.ErrNotExist); m.isNew {
		return header{}, nil, nil
	} else if err != nil {
		return header{}, nil, err
	}
	defer f.Close()
	h, records, err := decodeState(f, withRecords)
	if errors.Is(err, errDamaged) {
		m.Log.Warn("writable mount", "folder", m.top, "err", err)
		err = nil
	}
	return h, records, err
}

// loadFiles sets base. It counts the changes that an interrupted merge has made as merged.
func (m *merge) loadFiles() error {
	if m.base != nil {
		return nil
	}
	_, records, err := m.readState(true)
	if err != nil {
		return err
	}
	m.base = map[string]entry{}
	for _, r := range records {
		name, e := string(r.Path), r.Base
		if r.Next != nil {
			now, err := m.look(name)
			switch {
			case err != nil:
				return err
			case now.hasContentOf(*r.Next):
				e = *r.Next
				if now.Kind == file && r.Base.hasContentOf(e) {
					e.Exec = now.Exec
				}
			case now.Kind == absent && r.Next.Kind != e.Kind: // the old entry has made room
				e = entry{}
			}
		}
		if e.Kind != absent {
			m.base[name] = e
		}
	}
	return nil
}

// saveState replaces the state file, after all earlier changes have reached the disk.
func (m *merge) saveState(next map[string]entry) error {
	if err := m.loadFiles(); err != nil {
		return err
	}
	all := maps.Clone(m.base)
	maps.Copy(all, next)
	records := make([]record, 0, len(all))
	for _, name := range slices.Sorted(maps.Keys(all)) {
		r := record{Path: []byte(name), Base: m.base[name]}
		if e, ok := next[name]; ok {
			r.Next = &e
		}
		records = append(records, r)
	}
	f, err := os.OpenFile(m.stateFile+".new", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	w := bufio.NewWriter(f)
	e := json.NewEncoder(w)
	if err := errors.Join(e.Encode(m.header), e.Encode(records), w.Flush(), f.Close()); err != nil {
		return fmt.Errorf("save the state of the merge: %w", err)
	}
	if err := m.Sync(); err != nil {
		return err
	}
	if err := m.change(func() error { return os.Rename(f.Name(), m.stateFile) }); err != nil {
		return err
	}
	return m.Sync()
}
