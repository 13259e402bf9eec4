package rootkey

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store/whole"
)

// maxStoredInvites is how many of its latest invites a log remembers.
const maxStoredInvites = 1024

// InviteLog is a file of the invites that were signed on this machine. The network learns of
// an invite only when somebody joins with it. The file contains no secret. A nil log records nothing.
type InviteLog struct {
	Path string
	mu   sync.Mutex
}

// Add stores a raw invite, and deletes those that expired more than a month ago.
func (m *InviteLog) Add(raw []byte) error {
	if m == nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	all, err := m.load()
	if err != nil {
		return err
	}
	old := time.Now().Add(-30 * 24 * time.Hour).Unix()
	all = slices.DeleteFunc(all, func(raw []byte) bool {
		b, err := BodyOf(raw)
		return err != nil || b.Expires < old
	})
	all = append(all, raw)
	b, err := json.Marshal(all[max(0, len(all)-maxStoredInvites):])
	if err != nil {
		return fmt.Errorf("invites: %w", err)
	}
	return whole.Write(m.Path, append(b, '\n'), 0o600)
}

func (m *InviteLog) load() (all [][]byte, err error) {
	b, err := os.ReadFile(m.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &all)
	}
	if err != nil {
		return nil, fmt.Errorf("invites: %s: %w", m.Path, err)
	}
	return all, nil
}

// List returns the bodies of the invites, oldest first.
func (m *InviteLog) List() ([]stmt.InviteBody, error) {
	if m == nil {
		return nil, nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	all, err := m.load()
	if err != nil {
		return nil, err
	}
	var out []stmt.InviteBody
	for _, raw := range all {
		b, err := BodyOf(raw)
		if err != nil {
			return nil, fmt.Errorf("invites: %s: %w", m.Path, err)
		}
		out = append(out, b)
	}
	return out, nil
}

// BodyOf decodes a raw invite without checking it.
func BodyOf(raw []byte) (b stmt.InviteBody, err error) {
	st, err := stmt.Reread(raw)
	if err != nil {
		return b, err
	}
	return b, stmt.Unmarshal(st.Body, &b)
}
