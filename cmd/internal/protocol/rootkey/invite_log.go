package rootkey

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/jsonfile"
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
	return jsonfile.Write(m.Path, all[max(0, len(all)-maxStoredInvites):])
}

func (m *InviteLog) load() (all [][]byte, err error) {
	if err := jsonfile.ReadIfExists(m.Path, &all); err != nil {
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
