package copies

import (
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"path/filepath"
	"regexp"
	"strings"

	rules "github.com/formthefog/formation/internal/copyrules"
	"github.com/formthefog/formation/internal/disklog"
)

// membership is what a node stores about its part in one replica's data. The zero value is no member.
type membership struct {
	ID     uint64 `json:"id"`
	Origin uint64 `json:"origin"`
	Owner  string `json:"owner"`
	// Voter.Promised is never below the seal of the copy, so it outlasts a copy that is removed.
	Voter   rules.Voter `json:"voter"`
	HasCopy bool        `json:"has_copy,omitempty"`
	// LedAsync is true if this node's last epoch as the holder had a record with the mode Async.
	LedAsync bool `json:"led_async,omitempty"`
	// Ended is true if this node has ended the copying as the holder. It stays a member only to tell
	// that to standbys that were away.
	Ended bool `json:"ended,omitempty"`
}

func (m membership) isActive() bool { return m.ID != 0 && !m.Ended }

// idPattern matches the IDs of VMs, which name files here.
var idPattern = regexp.MustCompile(`^[A-Za-z0-9_-][A-Za-z0-9._-]{0,127}$`)

// A membership's file is JSON, followed by its CRC-32 in four bytes.
const membershipSuffix = ".member"

func randomID() uint64 {
	var b [8]byte
	rand.Read(b[:])
	return max(binary.BigEndian.Uint64(b[:]), 1)
}

// loadMemberships skips a damaged file: the node then is a new member, whose old ID counts for nothing.
func (s *Service) loadMemberships() (map[string]membership, error) {
	if err := disklog.MakeDir(s.cfg.FS, s.cfg.Dir); err != nil {
		return nil, err
	}
	names, err := s.cfg.FS.List(s.cfg.Dir)
	if err != nil {
		return nil, err
	}
	all := map[string]membership{}
	for _, name := range names {
		id, ours := strings.CutSuffix(name, membershipSuffix)
		if !ours || !idPattern.MatchString(id) {
			continue
		}
		data, err := disklog.ReadFile(s.cfg.FS, filepath.Join(s.cfg.Dir, name))
		if err != nil {
			return nil, err
		}
		m, err := decodeMembership(data)
		if err != nil {
			s.cfg.Logger.Warn("this node has lost its votes on a replica's copies", "instance", id, "err", err)
			continue
		}
		all[id] = m
	}
	return all, nil
}

func decodeMembership(data []byte) (m membership, err error) {
	n := len(data) - crc32.Size
	if n < 0 || crc32.ChecksumIEEE(data[:n]) != binary.BigEndian.Uint32(data[n:]) {
		return m, errors.New("the file is damaged")
	}
	return m, json.Unmarshal(data[:n], &m)
}

func encodeMembership(m membership) ([]byte, error) {
	data, err := json.Marshal(m)
	return binary.BigEndian.AppendUint32(data, crc32.ChecksumIEEE(data)), err
}

// saveMembership stores m durably. The zero value removes the file.
func (s *Service) saveMembership(id string, m membership) error {
	path := filepath.Join(s.cfg.Dir, id+membershipSuffix)
	data, err := encodeMembership(m)
	switch {
	case err != nil:
	case m.ID != 0:
		err = disklog.WriteFile(s.cfg.FS, path, data)
	default:
		err = disklog.RemoveFile(s.cfg.FS, path)
	}
	if err != nil {
		return fmt.Errorf("store the votes: %w", err)
	}
	return nil
}
