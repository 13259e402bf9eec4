package disklog

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
)

// fillFrom reads p, with zeros beyond the end of the file. A nil file is empty.
func fillFrom(f File, p []byte, off int64) (err error) {
	n := 0
	if f != nil {
		n, err = f.ReadAt(p, off)
	}
	if err != nil && err != io.EOF {
		return err
	}
	clear(p[n:])
	return nil
}

func seekData(f File, off int64) (int64, error) {
	if f == nil {
		return NoData, nil
	}
	return f.SeekData(off)
}

// extentsWithData lists the extents of a disk that are no holes, up to size.
func extentsWithData(f File, disk int, size int64) (list []extent, err error) {
	for off := int64(0); ; off = list[len(list)-1].offset() + extentSize {
		if off, err = seekData(f, off); err != nil || off >= size {
			return list, err
		}
		list = append(list, extentAt(disk, off))
	}
}

// loadBlock reads the block at off into buf, with zeros from size on. It returns nil for a block of
// zeros, and does not read holes.
func loadBlock(f File, buf []byte, off, size int64) ([]byte, error) {
	next, err := seekData(f, off)
	if err != nil || next >= min(off+blockSize, size) {
		return nil, err
	}
	buf = buf[:blockSize]
	n := min(blockSize, size-off)
	clear(buf[n:])
	if err := fillFrom(f, buf[:n], off); err != nil || isZero(buf) {
		return nil, err
	}
	return buf, nil
}

const (
	blocksPerExtent = extentSize / blockSize
	hashSize        = 16
)

// blockHash identifies the content of a block. A block of zeros has the zero value.
type blockHash [hashSize]byte

// unreadable stands for a block that the device cannot read.
var unreadable = blockHash{0: 0xff, hashSize - 1: 0xff}

func hashBlock(block []byte) blockHash {
	if block == nil {
		return blockHash{}
	}
	sum := sha256.Sum256(block)
	return blockHash(sum[:hashSize])
}

// hashIn returns a block's hash from a reply, which leaves out the blocks of zeros at its end.
func hashIn(reply []byte, block int) blockHash {
	if len(reply) < (block+1)*hashSize {
		return blockHash{}
	}
	return blockHash(reply[block*hashSize:])
}

// openDisk opens a disk if it exists, and describes it.
func (c *Copy) openDisk(disk int) (Info, error) {
	if c.files.Disks[disk] == "" {
		return Info{}, nil
	}
	f, err := c.fs.Open(c.files.Disks[disk], false)
	if errors.Is(err, fs.ErrNotExist) {
		return Info{}, nil
	} else if err != nil {
		return Info{}, err
	}
	c.disks[disk] = f
	return f.Stat()
}

func (c *Copy) createDisk(disk int) error {
	path := c.files.Disks[disk]
	if c.disks[disk] != nil {
		return nil
	}
	if path == "" {
		return fmt.Errorf("the copy in %s has no place for disk %d", c.files.Dir, disk)
	}
	if err := MakeDir(c.fs, filepath.Dir(path)); err != nil {
		return err
	}
	f, err := c.fs.Open(path, true)
	if err == nil {
		c.disks[disk] = f
	}
	return err
}

// resizeDisks gives the disks these sizes. Size 0 removes a disk.
func (c *Copy) resizeDisks(sizes [Disks]int64) error {
	for disk, size := range sizes {
		if f := c.disks[disk]; size == 0 && f != nil {
			if err := RemoveFile(c.fs, c.files.Disks[disk]); err != nil {
				return err
			}
			c.disks[disk] = nil
			if err := f.Close(); err != nil {
				return err
			}
		} else if size > 0 {
			if err := c.createDisk(disk); err != nil {
				return err
			}
			if err := c.disks[disk].Truncate(size); err != nil {
				return err
			}
		}
	}
	return nil
}

// sync syncs a file. After an error, the copy must be loaded again before it is used.
func (c *Copy) sync(f File) error {
	err := f.Sync()
	if err != nil {
		c.failed.Store(true)
	}
	return err
}

func (c *Copy) syncDisks() error {
	for _, f := range c.disks {
		if f != nil {
			if err := c.sync(f); err != nil {
				return err
			}
		}
	}
	return nil
}

// syncNames makes it durable that the disks exist, or do not.
func (c *Copy) syncNames() error {
	for _, path := range c.files.Disks {
		if path != "" {
			if err := c.fs.SyncDir(filepath.Dir(path)); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
	}
	return nil
}
