package disks

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/wakeup"
)

// A damaged part of a checkpoint gets one of damageFiles. It is never restored or sent, and the mirror replaces its
// checkpoint with another node's. There are two kinds of damage:
//
//   - A block does not match its sum. The files stay in the chain, because later checkpoints may have another block there.
//   - A file or a note is unreadable, so nobody knows which blocks it had. The files of that part, and of all that
//     build on it, are lost: they get lostPrefix, and later checkpoints build on the ones before.
//
// A whole disk that is cut off needs no such file: its size shows that, and nothing builds on it.
var damageFiles = [partCount]string{"damaged", "system-damaged"} // JSON: the size of the disk, or 0

const lostPrefix = "lost-"

// isStructural tells damage from a read that may succeed next time.
func isStructural(err error) bool {
	_, isSyntax := errors.AsType[*json.SyntaxError](err)
	_, isType := errors.AsType[*json.UnmarshalTypeError](err)
	return isSyntax || isType || errors.Is(err, blocks.ErrDamaged)
}

// lose takes a part out of its chain, in memory.
func (p *savedPart) lose() {
	p.lost, p.files, p.isDamaged, p.isUnrecorded = append(p.lost, p.files...), nil, true, true
}

// isCutOff reports whether a part that is a whole disk has lost its end, or its file.
func (n checkpointNote) isCutOff(dir string, p part) bool {
	info, err := os.Stat(filepath.Join(dir, wholeFiles[p]))
	if err != nil {
		return n.WholeBytes[p] > 0 && errors.Is(err, fs.ErrNotExist)
	}
	return uint64(info.Size()) < max(n.WholeBytes[p], 1)
}

// markMissingFiles compares the parts with the note.
func (c *savedCheckpoint) markMissingFiles(isNoteLost bool) {
	for p := range partCount {
		if c.isCutOff(c.dir, p) {
			c.parts[p].isDamaged, c.parts[p].bytes = true, c.WholeBytes[p]
		}
	}
	isPresent := func(p savedPart) bool { return p.bytes > 0 || p.isDamaged }
	areAllLost := c.Seq > 0 && !slices.ContainsFunc(c.parts[:], isPresent)
	for p, saved := range c.parts {
		if !c.Dropped && (areAllLost || c.HasChanges[p] && !isPresent(saved)) || isNoteLost && len(saved.files) > 0 {
			c.parts[p].lose()
		}
	}
}

// loseDependents marks the parts that build on lost ones, and sorts all, newest first. A lost part without Seq may
// be anywhere from the first gap on.
func loseDependents(all []savedCheckpoint) {
	gap := 1
	for slices.ContainsFunc(all, func(c savedCheckpoint) bool { return c.Seq == gap }) {
		gap++
	}
	for i, c := range all {
		if c.Seq == 0 && c.isUnrecorded() {
			all[i].Seq = gap
		}
	}
	slices.SortStableFunc(all, func(a, b savedCheckpoint) int { return b.Seq - a.Seq })
	for p := range partCount {
		isBelow := false
		for i := len(all) - 1; i >= 0; i-- {
			if saved := &all[i].parts[p]; isBelow && len(saved.files) > 0 {
				saved.lose()
			} else {
				isBelow = isBelow || saved.isUnrecorded
			}
		}
	}
	for i, c := range all {
		all[i].Damaged = c.parts[volumesPart].isDamaged || c.parts[diskPart].isDamaged
	}
}

func (c savedCheckpoint) isUnrecorded() bool {
	return c.parts[volumesPart].isUnrecorded || c.parts[diskPart].isUnrecorded
}

// openToChange is openCheckpoints for the holder of the replica's lock. It first records the damage that it finds,
// newest first, so that the rest of each chain is right after every step.
func openToChange(volumes string) ([]savedCheckpoint, error) {
	all, err := openCheckpoints(volumes)
	if err != nil || !slices.ContainsFunc(all, savedCheckpoint.isUnrecorded) {
		return all, err
	}
	if slices.ContainsFunc(all, func(c savedCheckpoint) bool { return c.Damaged && c.Made.IsZero() }) {
		// Its key is unknown, and would count as deleted. At worst, a deleted checkpoint now comes back.
		if err := forgetKeys(volumes, func(key string) bool {
			return !slices.ContainsFunc(all, func(c savedCheckpoint) bool { return c.key() == key })
		}); err != nil {
			return nil, err
		}
	}
	for _, c := range all {
		for p, saved := range c.parts {
			if !saved.isUnrecorded {
				continue
			}
			err := c.recordDamage(part(p))
			for _, file := range saved.lost {
				durable.CrashPoint("damage recorded")
				err = cmp.Or(err, os.Rename(file, filepath.Join(c.dir, lostPrefix+filepath.Base(file))))
			}
			if err = cmp.Or(err, durable.SyncFolder(c.dir)); err != nil {
				return nil, fmt.Errorf("set the damaged checkpoint %s aside: %w", c.Name, err)
			}
		}
	}
	return openCheckpoints(volumes)
}

func (c savedCheckpoint) recordDamage(p part) error {
	return durable.SaveJSON(filepath.Join(c.dir, damageFiles[p]), c.parts[p].bytes)
}

// loadKnownKeys reads a knownFile. A damaged one counts as empty: at worst, a deleted checkpoint comes back.
func loadKnownKeys(path string) (known []string, err error) {
	if err = durable.ReadJSONIfExists(path, &known); isStructural(err) {
		return nil, nil
	}
	return known, err
}

// forgetKeys removes keys from the knownFile, so that the absence of those checkpoints is no deletion.
func forgetKeys(volumes string, forget func(key string) bool) error {
	path := filepath.Join(volumes, checkpointsDir, knownFile)
	known, err := loadKnownKeys(path)
	if err != nil || !slices.ContainsFunc(known, forget) {
		return err
	}
	return durable.SaveJSON(path, slices.DeleteFunc(known, forget))
}

// refuseDamaged returns blocks.ErrDamaged unless the volumes of c are intact, and with withDisk its disk.
func (c savedCheckpoint) refuseDamaged(withDisk bool) error {
	if c.parts[volumesPart].isDamaged || withDisk && c.parts[diskPart].isDamaged {
		return fmt.Errorf("%w %s, and no standby has repaired it; choose another one, and delete this one with form checkpoint rm", blocks.ErrDamaged, c.Name)
	}
	return nil
}

// noteDamage returns err. If that is blocks.ErrDamaged, it first reads all checkpoints of a VM, and records which
// are damaged. The caller must not have the replica's lock.
func (s *Store) noteDamage(ctx context.Context, id string, err error) error {
	if !errors.Is(err, blocks.ErrDamaged) {
		return err
	}
	unlock, lockErr := s.lock(ctx, id)
	if lockErr != nil {
		return errors.Join(err, lockErr)
	}
	defer unlock()
	all, scanErr := openToChange(s.VolumesOf(id))
	scan := blocks.Scan{}
	for _, c := range all {
		for p, saved := range c.parts {
			if len(saved.files) == 0 || saved.isDamaged || scanErr != nil {
				continue
			}
			var stack blocks.Stack
			if stack, scanErr = c.openStack(all, part(p)); scanErr == nil {
				scanErr = errors.Join(scan.Verify(stack), stack.Close())
			}
			if errors.Is(scanErr, blocks.ErrDamaged) {
				s.log.Warn("a checkpoint is damaged", "instance", id, "checkpoint", c.Name, "err", scanErr)
				scanErr = c.recordDamage(part(p))
			}
		}
	}
	return errors.Join(err, scanErr)
}

// VerifyCheckpoint reads all that a restore of a checkpoint would. After blocks.ErrDamaged, the next checkpoint
// builds on no damaged block.
func (s *Store) VerifyCheckpoint(ctx context.Context, id, name string) (err error) {
	var open openSources
	defer func() { err = s.noteDamage(ctx, id, errors.Join(err, open.close())) }()
	c, _, err := findCheckpoint(s.VolumesOf(id), name)
	if err != nil {
		return err
	}
	from, err := s.openCheckpoint(ctx, id, name, c.DiskBytes > 0 || c.parts[diskPart].isDamaged, &open)
	for _, source := range from {
		if stack, hasSums := source.(blocks.Stack); hasSums && err == nil {
			err = stack.Verify()
		}
	}
	return err
}

// checkOrRepair is checkRestorable, but gives the mirror time to replace a damaged checkpoint.
func (s *Store) checkOrRepair(ctx context.Context, id, name string, withDisk bool) error {
	volumes := s.VolumesOf(id)
	err := s.noteDamage(ctx, id, s.checkRestorable(volumes, name, withDisk))
	if !errors.Is(err, blocks.ErrDamaged) || !s.HasCopy(id) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, mirrorPatience)
	defer cancel()
	for wakeup.Sleep(ctx, 200*time.Millisecond) {
		if c, _, err := findCheckpoint(volumes, name); err == nil && !c.Damaged {
			if err := s.checkRestorable(volumes, name, withDisk); !errors.Is(err, fs.ErrNotExist) { // the next repair merges files
				return err
			}
		}
	}
	return err
}

// makeWayForRepair gives up a damaged checkpoint whose intact copy c has arrived. It needs the replica's lock.
func (m mirror) makeWayForRepair(c Checkpoint, all []savedCheckpoint) error {
	at := slices.IndexFunc(all, func(o savedCheckpoint) bool {
		return o.Damaged && o.Name == c.Name && (o.Made.IsZero() || o.key() == c.key())
	})
	if at < 0 {
		return nil
	}
	old := all[at]
	if err := forgetKeys(m.volumes(), func(key string) bool { return key == c.key() }); err != nil {
		return err
	}
	m.s.log.Info("repairing a checkpoint from another node", "instance", m.id, "checkpoint", c.Name)
	if !old.isChained() {
		return m.s.RemoveDir(old.dir)
	}
	old.Dropped = true // the copy may build on its files
	if err := durable.SaveJSON(filepath.Join(old.dir, checkpointFile), old.checkpointNote); err != nil {
		return err
	}
	durable.CrashPoint("damaged checkpoint given up")
	return os.Rename(old.dir, filepath.Join(m.root(), "replaced-"+strings.ToLower(rand.Text()[:8])))
}

// readDamage returns whether a part has one of damageFiles, and the size in it.
func readDamage(dir string, p part) (isDamaged bool, size uint64, err error) {
	switch err := durable.ReadJSON(filepath.Join(dir, damageFiles[p]), &size); {
	case errors.Is(err, fs.ErrNotExist):
		return false, 0, nil
	case isStructural(err):
		return true, 0, nil
	default:
		return true, size, err
	}
}
