package variablekeys

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/crdt/variable"
	"github.com/formthefog/formation/internal/whole"
)

// Each instance has one file, encrypted to the node's key. It has the ID of each value, followed by its key.

const entrySize = len(stmt.ID{}) + len(variable.Key{})

func (s *Store) load() error {
	files, err := os.ReadDir(s.cfg.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("list the keys of variables: %w", err)
	}
	for _, f := range files {
		if _, err := appspec.ParseDocID(f.Name()); err != nil {
			continue
		}
		if err := s.loadFile(f.Name()); err != nil {
			s.cfg.Logger.Warn("cannot read saved keys of variables; asking other nodes for them", "instance", f.Name(), "err", err)
		}
	}
	return nil
}

func (s *Store) loadFile(instance string) error {
	data, err := os.ReadFile(filepath.Join(s.cfg.Dir, instance))
	if err != nil {
		return err
	}
	plain, err := seal.Reader(bytes.NewReader(data), s.cfg.Key)
	if err == nil {
		data, err = io.ReadAll(plain)
	}
	if err != nil {
		return err
	}
	for entry := range slices.Chunk(data[:len(data)/entrySize*entrySize], entrySize) {
		s.add(instance, stmt.ID(entry), heldKey{key: variable.Key(entry[len(stmt.ID{}):])})
	}
	return nil
}

// save writes an instance's file, or removes it if there is no key.
func (s *Store) save(instance string) error {
	s.saving.Lock()
	defer s.saving.Unlock()
	var entries []byte
	s.mu.Lock()
	for id, k := range s.keys[instance] {
		entries = append(append(entries, id[:]...), k.key[:]...)
	}
	s.mu.Unlock()
	path := filepath.Join(s.cfg.Dir, instance)
	if len(entries) == 0 {
		return os.RemoveAll(path)
	}
	var file bytes.Buffer
	w, err := seal.Writer(&file, s.self)
	if err != nil {
		return err
	}
	_, err = w.Write(entries)
	if err = errors.Join(err, w.Close(), os.MkdirAll(s.cfg.Dir, 0o700)); err == nil {
		err = whole.Write(path, file.Bytes(), 0o600)
	}
	if err != nil {
		return fmt.Errorf("save the keys of variables: %w", err)
	}
	return nil
}
