package copies

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"path/filepath"
	"regexp"
	"strings"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies/disklog"
)

// membership is what a node stores about its part in one replica's data. The zero value is no member.
type membership struct {
	ID uint64 `json:"id"`
	// CopyID is the ID in the copy's files while that differs from ID; see renewIDsIfCopied.
	CopyID uint64 `json:"copy_id,omitempty"`
	Origin uint64 `json:"origin"`
	Owner  string `json:"owner"`
	// Voter.Promised is never below the seal of the copy, so it outlasts a copy that is removed.
	Voter   rules.Voter `json:"voter"`
	HasCopy bool        `json:"has_copy,omitempty"`
	// Fellows are the nodes whose requests this member obeys; see trust.go.
	Fellows []stmt.Key `json:"fellows,omitempty"`
	// LedAsync is true if this node's last epoch as the holder had a record with the mode Async.
	LedAsync bool `json:"led_async,omitempty"`
	// MayHaveOwnCheckpoints is true from when this node leads until it has exchanged checkpoints as a
	// standby. SentCheckpoints is their stamp when a standby last got them all.
	MayHaveOwnCheckpoints bool   `json:"own_checkpoints,omitempty"`
	SentCheckpoints       string `json:"sent_checkpoints,omitempty"`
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
	names, err := s.cfg.FS.List(s.cfg.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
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
	return all, s.renewIDsIfCopied(all)
}

// markerFile contains its own identity, and so reveals that the folder was copied.
const markerFile = "marker"

// checkMarker reports whether the marker is the original one. With renew it makes that true.
func (s *Service) checkMarker(renew bool) (isOriginal bool, err error) {
	f, err := s.cfg.FS.Open(filepath.Join(s.cfg.Dir, markerFile), renew)
	if errors.Is(err, fs.ErrNotExist) && !renew {
		return false, nil
	} else if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	info, err := f.Stat()
	if err != nil {
		return false, err
	}
	// Some file systems number their files anew at each mount, but keep the time of their birth.
	identity := binary.BigEndian.AppendUint64(nil, cmp.Or(uint64(info.Identity.Born), info.Identity.Inode))
	stored := make([]byte, len(identity))
	if _, err := f.ReadAt(stored, 0); err != nil && err != io.EOF {
		return false, err
	}
	isOriginal = bytes.Equal(stored, identity)
	if !renew {
		return isOriginal, nil
	}
	if _, err := f.WriteAt(identity, 0); err != nil {
		return false, err
	}
	return true, errors.Join(f.Sync(), s.cfg.FS.SyncDir(s.cfg.Dir))
}

// renewIDsIfCopied makes the node in a copied data folder a new member. The original may have voted or
// written since. The copies stay, so that they need only the differences, and serve an override.
func (s *Service) renewIDsIfCopied(all map[string]membership) error {
	if len(all) == 0 {
		return nil // nothing is written, so a node starts on a full disk too
	}
	s.isPrepared.Store(true)
	if isOriginal, err := s.checkMarker(false); err != nil || isOriginal {
		return err
	}
	for id, m := range all {
		if m.Ended || len(m.Voter.Accepted.Members()) == 1 && m.isListed(s.cfg.Self) {
			continue // nobody else has a say
		}
		s.cfg.Logger.Warn("the data folder was copied, so this node's votes and copy no longer count", "instance", id)
		m.CopyID, m.ID = cmp.Or(m.CopyID, m.ID), randomID()
		if err := s.saveMembership(id, m); err != nil {
			return err
		}
		all[id] = m
	}
	_, err := s.checkMarker(true)
	return err
}

// prepareFolder creates the folder and its marker before the first membership.
func (s *Service) prepareFolder() error {
	if s.isPrepared.Load() {
		return nil
	}
	err := disklog.MakeDir(s.cfg.FS, s.cfg.Dir)
	if err == nil {
		_, err = s.checkMarker(true)
	}
	if err == nil {
		s.isPrepared.Store(true)
	}
	return err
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
		if err = s.prepareFolder(); err == nil {
			err = disklog.WriteFile(s.cfg.FS, path, data)
		}
	default:
		err = disklog.RemoveFile(s.cfg.FS, path)
	}
	if err != nil {
		return fmt.Errorf("store the votes: %w", err)
	}
	return nil
}
