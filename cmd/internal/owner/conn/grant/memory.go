package grant

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/whole"
)

// Record is what a machine has verified about one confidential instance. It outlasts the instance, because a
// restore needs it.
type Record struct {
	ID      string   `json:"id"`
	Network string   `json:"network"`
	Names   []string `json:"names"`             // its own first, and then those of the compose services in its VM
	Project string   `json:"project,omitempty"` // of compose
	// Epoch is the highest of the spec. Each change of the grant or of the hosts begins a new one.
	Epoch    uint64         `json:"epoch"`
	Grant    *appspec.Grant `json:"grant"`
	Packs    []string       `json:"packs"`              // that it has been granted, latest first
	Locked   []string       `json:"locked,omitempty"`   // those of Packs that are known to be locked
	Unlocked []string       `json:"unlocked,omitempty"` // and those that are known not to be
	Deleted  bool           `json:"deleted,omitempty"`

	// These are of the latest spec, which has this Generation.
	Generation uint64     `json:"generation"`
	Hosts      []stmt.Key `json:"hosts,omitempty"`
	AnyHost    bool       `json:"any_host,omitempty"`
	SSHKeys    []string   `json:"ssh_keys,omitempty"`
}

// IsCalled reports whether a user's word may mean the instance: a name, its ID, or the start of that.
func (r Record) IsCalled(word string) bool {
	const minPrefix = 6
	return slices.Contains(r.Names, word) || len(word) >= minPrefix && strings.HasPrefix(r.ID, word)
}

// maxPacks is far above the releases whose disks and checkpoints nodes keep.
const maxPacks = 256

// Learn adds a verified spec, unless r knows a later one.
func (r *Record) Learn(s appspec.Spec, network stmt.NetworkID, names []string) {
	if s.Epoch < r.Epoch || r.Deleted {
		return
	}
	if s.Epoch > r.Epoch || s.Generation >= r.Generation {
		r.Generation, r.Hosts, r.AnyHost, r.SSHKeys = s.Generation, s.Operators, s.AnyHost, s.SSHKeys
	}
	r.Network, r.Names, r.Epoch, r.Grant = network.String(), names, s.Epoch, s.Grant
	for _, pack := range []string{s.Fallback.Pack, s.Pack} {
		if pack != "" && !slices.Contains(r.Packs, pack) {
			r.Packs = slices.Insert(r.Packs[:min(len(r.Packs), maxPacks-1)], 0, pack)
		}
	}
	isForgotten := func(pack string) bool { return !slices.Contains(r.Packs, pack) }
	r.Locked, r.Unlocked = slices.DeleteFunc(r.Locked, isForgotten), slices.DeleteFunc(r.Unlocked, isForgotten)
}

// LearnLock adds whether one of the Packs is locked.
func (r *Record) LearnLock(pack string, isLocked bool) {
	list := &r.Unlocked
	if isLocked {
		list = &r.Locked
	}
	if !slices.Contains(*list, pack) {
		*list = append(*list, pack)
	}
}

// Memory has a file for each Record. It is safe for concurrent use.
type Memory struct {
	Dir string // "" remembers only while the program runs

	mu      sync.Mutex
	unsaved map[string][]byte // by path
}

// File returns the path of a record. id must be a verified instance's.
func (m *Memory) File(owner stmt.Key, id string) string {
	return filepath.Join(m.Dir, owner.String(), id+".json")
}

// Get returns the record of an instance. Its ID is "" if there is none.
func (m *Memory) Get(owner stmt.Key, id string) (Record, error) {
	if _, err := appspec.ParseDocID(id); err != nil {
		return Record{}, nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.read(m.File(owner, id))
}

func (m *Memory) read(path string) (r Record, err error) {
	data, has := m.unsaved[path]
	if !has && m.Dir == "" {
		return r, nil
	} else if !has {
		data, err = os.ReadFile(path)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	} else if err == nil {
		err = json.Unmarshal(data, &r)
	}
	if err == nil && (len(r.Names) == 0 || r.ID+".json" != filepath.Base(path)) {
		err = errors.New("it is incomplete")
	}
	if err != nil {
		return Record{}, fmt.Errorf("read the record of a confidential instance: %w; to go on without it, delete %s", err, path)
	}
	return r, nil
}

// List returns an owner's records.
func (m *Memory) List(owner stmt.Key) (all []Record, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	dir := filepath.Dir(m.File(owner, ""))
	var paths []string
	for path := range m.unsaved {
		if filepath.Dir(path) == dir {
			paths = append(paths, path)
		}
	}
	if m.Dir != "" {
		files, err := os.ReadDir(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("read the records of confidential instances: %w", err)
		}
		for _, f := range files {
			if filepath.Ext(f.Name()) == ".json" {
				paths = append(paths, filepath.Join(dir, f.Name()))
			}
		}
	}
	slices.Sort(paths)
	for _, path := range slices.Compact(paths) {
		if r, err := m.read(path); err != nil {
			return nil, err
		} else if r.ID != "" {
			all = append(all, r)
		}
	}
	return all, nil
}

// Update changes or creates a record. It writes the file only if isLasting. A change that cannot be written still
// counts while the program runs.
func (m *Memory) Update(owner stmt.Key, id string, isLasting bool, change func(*Record)) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	path := m.File(owner, id)
	r, err := m.read(path)
	if err != nil {
		return err
	}
	before, _ := json.Marshal(r) // it has only plain values
	r.ID = id
	change(&r)
	data, err := json.Marshal(r)
	if err != nil || bytes.Equal(before, data) {
		return err
	}
	if isLasting && m.Dir != "" {
		if err = os.MkdirAll(filepath.Dir(path), 0o700); err == nil {
			err = whole.Write(path, data, 0o600)
		}
		if err == nil {
			delete(m.unsaved, path)
			return nil
		}
	}
	if m.unsaved == nil {
		m.unsaved = map[string][]byte{}
	}
	m.unsaved[path] = data
	return err
}
