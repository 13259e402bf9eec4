package keyrelay

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/internal/whole"
)

// markStore keeps the newest marks in a file. It is safe for concurrent use.
type markStore struct {
	path string
	log  *slog.Logger

	mu        sync.Mutex
	marks     custody.Marks
	isUnsaved bool
}

func loadMarks(dir string, view *crdt.View, log *slog.Logger) (*markStore, error) {
	s := &markStore{path: filepath.Join(dir, "marks"), log: log}
	data, err := os.ReadFile(s.path)
	if errors.Is(err, fs.ErrNotExist) {
		return s, nil
	} else if err != nil {
		return nil, fmt.Errorf("read the marks of confidential disks: %w", err)
	}
	var raws [][]byte
	if err := custody.ReadMessage(bytes.NewReader(data), len(data), &raws); err != nil {
		log.Warn("ignoring a damaged file of marks; other nodes have them too", "file", s.path, "err", err)
	}
	for _, raw := range raws {
		_, _ = s.marks.Add(view, raw) // fails for an instance that was deleted
	}
	return s, nil
}

func (s *markStore) of(instance string) [][]byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.marks.Of(instance)
}

// add keeps those of an instance's marks that are valid and new. It tries again to save earlier ones.
func (s *markStore) add(view *crdt.View, instance string, raws [][]byte) (changed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	known := s.marks.Of(instance)
	for _, raw := range raws {
		if slices.ContainsFunc(known, func(k []byte) bool { return slices.Equal(k, raw) }) {
			continue
		}
		if m, err := custody.ReadMark(view, raw); err != nil || m.Instance != instance {
			break // an honest sender has no such mark, so spend no more time
		}
		added, _ := s.marks.Add(view, raw) // ReadMark has accepted it
		changed = changed || added
	}
	if changed || s.isUnsaved {
		s.marks.Prune(view)
		err := s.save()
		if err != nil && !s.isUnsaved {
			s.log.Warn("cannot save the marks of confidential disks; trying again", "err", err)
		}
		s.isUnsaved = err != nil
	}
	return changed
}

func (s *markStore) save() error {
	var data bytes.Buffer
	err := custody.WriteMessage(&data, s.marks.Of(""))
	if err == nil {
		err = os.MkdirAll(filepath.Dir(s.path), 0o700)
	}
	if err != nil {
		return err
	}
	return whole.Write(s.path, data.Bytes(), 0o600)
}

// addMarks stores marks, and passes new ones to the local guests. With spread, it also sends them to other nodes.
func (r *Relay) addMarks(instance string, raws [][]byte, spread bool) {
	if !r.marks.add(r.cfg.State.View(), instance, raws) {
		return
	}
	r.Kick()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, l := range r.links { // any order: entries are independent
		if _, shares := l.told[instance]; shares && spread {
			wakeup.Send(l.wake)
		}
	}
}
