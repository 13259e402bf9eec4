package disks

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/time/rate"

	"github.com/formthefog/formation/internal/durable"
)

// The mirror gives a holder and a standby the same checkpoints. Each sends those that the other lacks,
// because a new holder may lack some that its predecessor made. The standby deletes a checkpoint only
// if the holder knows that it was deleted: it is in the holder's knownFile, and no longer exists.
//
// The holder begins with its inventory, and the standby answers with its own. Then the holder sends its
// checkpoints, and then the standby; see mirror_transfer.go.

const (
	// knownFile, in checkpointsDir, lists the keys of the checkpoints that the mirror has seen, oldest first.
	knownFile     = ".mirrored.json"
	mirrorVersion = 1
	// maxMirrored limits the checkpoints of one VM in a mirror, and the deleted ones that are remembered.
	maxMirrored = 4096
	keySize     = 16
)

// key identifies a checkpoint's content on all nodes. A name alone may be used again.
func (c Checkpoint) key() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %d", c.Name, c.Made.UnixNano()))
	return hex.EncodeToString(sum[:keySize/2])
}

type inventory struct {
	Version int               `json:"version"`
	Have    map[string]string `json:"have"`              // keys, by name
	Deleted []string          `json:"deleted,omitempty"` // keys, oldest first
	// Bindings are the holder's, and replace those of the standby.
	Bindings []binding `json:"bindings,omitempty"`
}

func (v inventory) has(c Checkpoint) bool { return v.Have[c.Name] == c.key() }

func (v inventory) check() error {
	if v.Version != mirrorVersion {
		return fmt.Errorf("the other node copies checkpoints in version %d, and this one in version %d; upgrade the older node", v.Version, mirrorVersion)
	}
	if len(v.Bindings) > maxBindings || slices.ContainsFunc(v.Bindings, binding.isMalformed) {
		return errBadMirror
	}
	if len(v.Have) > maxMirrored || len(v.Deleted) > maxMirrored || slices.ContainsFunc(v.Deleted, func(key string) bool { return len(key) != keySize }) {
		return errBadMirror
	}
	return nil
}

// CheckpointsStamp returns a text that changes when the set of a VM's checkpoints or bindings does.
func (s *Store) CheckpointsStamp(id string) (string, error) {
	root := filepath.Join(s.VolumesOf(id), checkpointsDir)
	entries, err := durable.ReadDirIfExists(root)
	sum := sha256.New()
	for _, e := range entries {
		if checkpointName.MatchString(e.Name()) {
			// It is called often, so it reads only the notes. One that is missing counts as a change too.
			note, err := readCheckpointNote(filepath.Join(root, e.Name()))
			fmt.Fprintln(sum, e.Name(), note.Made.UnixNano(), note.Dropped, err == nil)
			for p, name := range damageFiles {
				if dir := filepath.Join(root, e.Name()); exists(filepath.Join(dir, name)) || note.isCutOff(dir, part(p)) {
					fmt.Fprintln(sum, name)
				}
			}
		}
	}
	bindings, bindingsErr := s.readBindings(id)
	for _, b := range bindings {
		fmt.Fprintln(sum, b)
	}
	return hex.EncodeToString(sum.Sum(nil)[:keySize]), errors.Join(err, bindingsErr)
}

// SendCheckpoints is the holder's part of the mirror. speed is in bytes per second; 0 means no limit. The
// caller closes conn when ctx ends.
func (s *Store) SendCheckpoints(ctx context.Context, id string, conn io.ReadWriter, speed int64) (err error) {
	m := mirror{s, id, &mirrorConn{ctx: ctx, conn: conn, listens: true}}
	if speed > 0 {
		m.limiter = rate.NewLimiter(rate.Limit(speed), mirrorChunk)
	}
	defer func() { err = s.noteDamage(ctx, id, m.finish(err)) }()
	own, err := m.takeInventory(nil)
	if err == nil {
		own.Bindings, err = s.readBindings(id)
	}
	if err != nil {
		return err
	}
	if err := m.sendJSON(own); err != nil {
		return err
	}
	theirs, err := m.receiveInventory()
	if err != nil {
		return err
	}
	if err := m.sendMissing(theirs); err != nil {
		return err
	}
	if err := m.receiveMissing(theirs); err != nil {
		return err
	}
	return m.Send(nil)
}

// ReceiveCheckpoints is the standby's part of the mirror. The caller closes conn when ctx ends.
func (s *Store) ReceiveCheckpoints(ctx context.Context, id string, conn io.ReadWriter) (err error) {
	m := mirror{s, id, &mirrorConn{ctx: ctx, conn: conn}}
	defer func() { err = s.noteDamage(ctx, id, m.finish(err)) }()
	theirs, err := m.receiveInventory()
	if err != nil {
		return err
	}
	bindErr := s.changeBindings(id, func([]binding) []binding { return theirs.Bindings })
	if err := m.freeNames(theirs); err != nil {
		return err
	}
	own, err := m.takeInventory(theirs.Deleted)
	if err != nil {
		return err
	}
	if own.Deleted = nil; len(own.Have) > maxMirrored {
		return fmt.Errorf("the standby has more than %d checkpoints", maxMirrored)
	}
	if err := m.sendJSON(own); err != nil {
		return err
	}
	// Deleted checkpoints go last, because new ones may have inherited their blocks. They also go after
	// an error, which may be that they have filled the disk.
	if err := errors.Join(bindErr, m.receiveMissing(theirs), m.dropDeleted(theirs)); err != nil {
		return err
	}
	if err := m.sendMissing(theirs); err != nil {
		return err
	}
	_, err = m.Receive()
	return err
}

// mirror is one exchange for one VM.
type mirror struct {
	s  *Store
	id string
	*mirrorConn
}

func (m mirror) volumes() string { return m.s.VolumesOf(m.id) }
func (m mirror) root() string    { return filepath.Join(m.volumes(), checkpointsDir) }

// withCheckpoints calls do with the replica's lock. all includes dropped checkpoints that others still need.
func (m mirror) withCheckpoints(do func(all []savedCheckpoint) error) error {
	unlock, err := m.s.lock(m.ctx, m.id)
	if err != nil {
		return err
	}
	defer unlock()
	all, err := openToChange(m.volumes())
	if err != nil {
		return err
	}
	return do(all)
}

func (m mirror) receiveInventory() (v inventory, err error) {
	if err := m.receiveJSON(&v); err != nil {
		return v, err
	}
	if v.Have == nil {
		v.Have = map[string]string{}
	}
	return v, v.check()
}

// takeInventory lists the checkpoints, and durably notes them and the keys in deleted as known.
func (m mirror) takeInventory(deleted []string) (v inventory, err error) {
	v = inventory{Version: mirrorVersion, Have: map[string]string{}}
	err = m.withCheckpoints(func(all []savedCheckpoint) error {
		var present []string
		for _, c := range slices.Backward(all) {
			if c.Dropped || c.Damaged && c.Made.IsZero() {
				continue
			}
			present = append(present, c.key())
			if !c.Damaged { // the other node then sends its own
				v.Have[c.Name] = c.key()
			}
		}
		path := filepath.Join(m.root(), knownFile)
		known, err := loadKnownKeys(path)
		if err != nil {
			return err
		}
		seen := map[string]bool{}
		for _, key := range present {
			seen[key] = true
		}
		for _, key := range slices.Concat(known, deleted) {
			if !seen[key] {
				seen[key], v.Deleted = true, append(v.Deleted, key)
			}
		}
		v.Deleted = v.Deleted[max(0, len(v.Deleted)-maxMirrored):]
		now := slices.Concat(v.Deleted, present)
		if slices.Equal(slices.Sorted(slices.Values(now)), slices.Sorted(slices.Values(known))) {
			return nil
		}
		if err = m.makeRoot(); err == nil {
			err = durable.SaveJSON(path, now)
		}
		if isDiskFull(err) && len(known) > 0 {
			return nil // deletions must go on. At worst, a checkpoint that is deleted now comes back
		}
		return err
	})
	return v, err
}

// makeRoot creates checkpointsDir. It does not bring back the folder of a standby that was deleted.
func (m mirror) makeRoot() error {
	if exists(m.root()) {
		return nil
	}
	if r, err := m.s.host.FindReplica(m.id); err == nil && !exists(m.volumes()) {
		if err := m.s.noteOwner(m.id, r.Owner); err != nil {
			return err
		}
	}
	if err := os.Mkdir(m.root(), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return durable.SyncFolder(m.volumes())
}

// freeNames makes way for the holder's checkpoints that have the name of another one here. Unless that
// one was deleted, it gets a new name, which is the same on each standby.
func (m mirror) freeNames(holder inventory) error {
	return m.withCheckpoints(func(all []savedCheckpoint) error {
		for _, c := range all {
			if _, taken := holder.Have[c.Name]; !taken || c.Dropped || holder.has(c.Checkpoint) || c.Damaged && c.Made.IsZero() {
				continue
			}
			renamed := c.Checkpoint
			renamed.Name = c.Name[:min(len(c.Name), 33)] + "-" + c.key()[:6]
			var err error
			if slices.Contains(holder.Deleted, c.key()) || slices.ContainsFunc(all, func(o savedCheckpoint) bool { return !o.Dropped && o.key() == renamed.key() }) {
				err = m.s.dropCheckpoint(m.volumes(), c.Name)
			} else if err = os.Rename(c.dir, filepath.Join(m.root(), renamed.Name)); err == nil {
				err = durable.SyncFolder(m.root())
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

func (m mirror) dropDeleted(holder inventory) error {
	return m.withCheckpoints(func(all []savedCheckpoint) error {
		for _, c := range all {
			if !c.Dropped && slices.Contains(holder.Deleted, c.key()) {
				if err := m.s.dropCheckpoint(m.volumes(), c.Name); err != nil {
					return err
				}
			}
		}
		return nil
	})
}
