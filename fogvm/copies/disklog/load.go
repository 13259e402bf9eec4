package disklog

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"syscall"
)

// forgetCache makes reads return what a power cut would leave. An earlier process may have left
// unsynced writes, or writes whose sync has failed.
func (c *Copy) forgetCache(f File) error {
	if err := c.sync(f); err != nil {
		return err
	}
	return f.DropCache(0, 0)
}

func (c *Copy) openOwnFile(name string) (File, error) {
	f, err := c.fs.Open(filepath.Join(c.files.Dir, name), false)
	if errors.Is(err, fs.ErrNotExist) && name == metaName {
		return nil, ErrNoCopy
	} else if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: %s lacks the file %s", ErrDamaged, c.files.Dir, name)
	} else if err != nil {
		return nil, err
	}
	if err := c.forgetCache(f); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// load reads the copy from its files, as after a crash.
func (c *Copy) load() (err error) {
	c.failed.Store(false)
	defer func() {
		if err != nil {
			c.failed.Store(true)
		}
	}()
	if err := c.closeFiles(); err != nil {
		return err
	}
	if c.metaFile, err = c.openOwnFile(metaName); err != nil {
		return err
	}
	if err := c.fs.SyncDir(c.files.Dir); err != nil {
		return err
	}
	if c.stored, c.validSlot, err = loadMeta(c.fs, c.files.Dir); err != nil {
		return err
	}
	c.now, c.journal = c.stored, journal{salt: c.stored.Salt}
	file, err := c.openOwnFile(boundsName)
	if err != nil {
		return err
	}
	if c.bounds, err = loadBounds(file); err != nil {
		return errors.Join(err, file.Close())
	}
	if c.journal.file, err = c.openOwnFile(journalName); err != nil {
		return err
	}
	sizes, err := c.journal.findCommits(&c.now)
	if err != nil {
		return err
	}
	if c.now.WasHolder && !c.now.Clean {
		if c.now.Sealed, err = c.bounds.narrow(c.now.Sealed); err != nil {
			return err
		}
	}
	for disk := range Disks {
		if err := c.inspectDisk(disk, sizes[disk]); err != nil {
			return err
		}
	}
	if !c.now.Whole {
		return nil // nothing is stored, so a disk that comes back makes the copy whole again
	}
	if label := c.files.Label; label != nil && !bytes.Equal(label, c.now.Label) {
		c.now.Label, c.now.Relabeled = label, true
	}
	if err := c.settle(func() {}); !isFull(err) || c.failed.Load() {
		return err
	}
	return nil // State.Unapplied tells
}

func isFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// inspectDisk opens a disk, and notes what has happened to it at rest.
func (c *Copy) inspectDisk(disk int, want sizeRange) error {
	info, err := c.openDisk(disk)
	if err != nil {
		return err
	}
	if info.Size > maxDiskSize {
		return fmt.Errorf("%s has %d bytes; copies are limited to %d", c.files.Disks[disk], info.Size, maxDiskSize)
	}
	m, replays := &c.now, c.journal.committed > 0
	if f := c.disks[disk]; f != nil && (!m.Whole || m.WasHolder && !m.Clean) {
		if err := c.forgetCache(f); err != nil {
			return err
		}
	}
	switch {
	case info.Size < want.least && (replays || !c.files.MayChange[disk]):
		m.Whole = false
	case info.Size < want.least, info.Size > want.most,
		want.least > 0 && info.Identity != m.Identities[disk],
		!replays && m.Modified[disk] != 0 && info.Modified != m.Modified[disk]:
		m.Changed[disk] = true
		if !replays {
			m.Sizes[disk] = info.Size
		}
	}
	return nil
}

// settle applies the journal and empties it.
func (c *Copy) settle(progress func()) error {
	if err := c.applyJournal(progress); err != nil {
		return err
	}
	return c.checkpoint(c.now)
}

// checkpoint makes the disks and the bounds durable, stores m, and so empties the journal.
func (c *Copy) checkpoint(m meta) error {
	if err := c.bounds.save(); err != nil {
		return err
	}
	if err := errors.Join(c.syncDisks(), c.sync(c.bounds.file)); err != nil {
		return err
	}
	m.Salt = rand.Uint64()
	for disk, f := range c.disks {
		var info Info
		if f != nil {
			var err error
			if info, err = f.Stat(); err != nil {
				return err
			}
		}
		m.Identities[disk], m.Modified[disk] = info.Identity, 0
		if m.Changed[disk] {
			m.Sizes[disk] = info.Size
		}
		if m.Clean && m.WasHolder {
			m.Modified[disk] = info.Modified
		}
	}
	if m.Identities != c.stored.Identities || m.Sizes != c.stored.Sizes || !c.stored.Whole {
		if err := c.syncNames(); err != nil {
			return err
		}
	}
	if err := c.storeMeta(m); err != nil {
		return err
	}
	c.now, c.files.Label = m, nil
	return c.journal.reset(m.Salt)
}
