package main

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

// maxStoredInvites is how many of its latest invites a node remembers.
const maxStoredInvites = 1024

// inviteLog is a file of the invites that this node signed with the root key. The network learns of
// an invite only when somebody joins with it. The file contains no secret.
type inviteLog struct {
	path string
	mu   sync.Mutex
}

// addInvite stores a raw invite, and deletes those that expired more than a month ago.
func (m *inviteLog) addInvite(raw []byte) error {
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
		b, err := inviteBody(raw)
		return err != nil || b.Expires < old
	})
	all = append(all, raw)
	b, err := json.Marshal(all[max(0, len(all)-maxStoredInvites):])
	if err != nil {
		return fmt.Errorf("invites: %w", err)
	}
	return whole.Write(m.path, append(b, '\n'), 0o600)
}

func (m *inviteLog) load() (all [][]byte, err error) {
	b, err := os.ReadFile(m.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &all)
	}
	if err != nil {
		return nil, fmt.Errorf("invites: %s: %w", m.path, err)
	}
	return all, nil
}

// listInvites returns the bodies of the invites, oldest first.
func (m *inviteLog) listInvites() ([]stmt.InviteBody, error) {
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
		b, err := inviteBody(raw)
		if err != nil {
			return nil, fmt.Errorf("invites: %s: %w", m.path, err)
		}
		out = append(out, b)
	}
	return out, nil
}

// inviteBody decodes a raw invite that this node signed.
func inviteBody(raw []byte) (b stmt.InviteBody, err error) {
	st, err := stmt.Reread(raw)
	if err != nil {
		return b, err
	}
	return b, stmt.Unmarshal(st.Body, &b)
}
