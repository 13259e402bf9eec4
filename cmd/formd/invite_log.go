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

// maxMadeInvites is how many invites a node remembers: the latest.
const maxMadeInvites = 1024

// madeInvites are the invites that this node has signed by the root key, in a file: the
// network knows of one only once somebody has joined by it. The file has no secret.
type madeInvites struct {
	path string
	mu   sync.Mutex
}

// add remembers a raw invite, and forgets those that ended a month ago.
func (m *madeInvites) add(raw []byte) error {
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
	b, err := json.Marshal(all[max(0, len(all)-maxMadeInvites):])
	if err != nil {
		return fmt.Errorf("invites: %w", err)
	}
	return whole.Write(m.path, append(b, '\n'), 0o600)
}

func (m *madeInvites) load() (all [][]byte, err error) {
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

// list is what they say, the oldest first.
func (m *madeInvites) list() ([]stmt.InviteBody, error) {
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

// inviteBody is what a raw invite of this node's own says.
func inviteBody(raw []byte) (b stmt.InviteBody, err error) {
	st, err := stmt.Reread(raw)
	if err != nil {
		return b, err
	}
	return b, stmt.Unmarshal(st.Body, &b)
}
