package blocks

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
)

// qcow2Image reads a qcow2 version 3 image, in which two levels of tables give each cluster's
// offset. It supports only the features that QEMU uses in a new image; above all, no backing file.
type qcow2Image struct {
	r      io.ReaderAt
	tables []uint64 // offsets of the L2 tables; 0: none of the table's clusters is allocated
	at     int64    // of the L2 table that was read last
	table  []byte
}

const (
	imageMagic  = 0x514649fb
	headerSize  = 104
	clusterBits = 16 // as Size
	perTable    = Size / 8
	offsetMask  = 1<<56 - 1<<9
	compressed  = 1 << 62
)

func openImage(r io.ReaderAt, size int64) (*qcow2Image, error) {
	var h [headerSize]byte
	if _, err := r.ReadAt(h[:], 0); err != nil {
		return nil, fmt.Errorf("read the header: %w", err)
	}
	u32, u64 := func(at int) uint32 { return binary.BigEndian.Uint32(h[at:]) }, func(at int) uint64 { return binary.BigEndian.Uint64(h[at:]) }
	tables := (blockCount(size) + perTable - 1) / perTable
	switch {
	case u32(0) != imageMagic || u32(4) != 3 || u32(20) != clusterBits:
		return nil, errors.New("not a qcow2 version 3 image with 64 KiB clusters")
	case u64(24) != uint64(size):
		return nil, fmt.Errorf("the image's disk has %d bytes, not %d", u64(24), size)
	case u64(8) != 0 || u32(32) != 0 || u32(60) != 0 || u64(72) != 0:
		return nil, errors.New("the image has a backing file, encryption or another unsupported feature")
	case int64(u32(36)) < tables:
		return nil, errors.New("the L1 table is too short")
	}
	first := make([]byte, tables*8)
	if _, err := r.ReadAt(first, int64(u64(40)&offsetMask)); err != nil {
		return nil, fmt.Errorf("read the L1 table: %w", err)
	}
	m := &qcow2Image{r: r, tables: make([]uint64, tables), table: make([]byte, Size)}
	for i := range m.tables {
		m.tables[i] = binary.BigEndian.Uint64(first[i*8:]) & offsetMask
	}
	return m, nil
}

const zeroBlock = -1

func (m *qcow2Image) findBlock(i int64) (at int64, there bool, err error) {
	table := int64(m.tables[i/perTable])
	if table == 0 {
		return zeroBlock, false, nil
	}
	if table != m.at {
		if err := readBlock(m.r, table, m.table); err != nil {
			return 0, false, fmt.Errorf("QEMU's copy of a disk: read an L2 table: %w", err)
		}
		m.at = table
	}
	entry := binary.BigEndian.Uint64(m.table[i%perTable*8:])
	switch {
	case entry&compressed != 0:
		return 0, false, errors.New("QEMU's copy of a disk: a cluster is compressed")
	case entry&1 != 0:
		return zeroBlock, true, nil
	case entry&offsetMask == 0:
		return zeroBlock, false, nil
	}
	return int64(entry & offsetMask), true, nil
}

// CreateFromImage creates a File from QEMU's copy of a disk, and frees the image's space as it goes. The
// File gets the blocks that differ from below. If whole is false, the image lacks unchanged blocks.
func CreateFromImage(ctx context.Context, path string, from *os.File, size int64, whole bool, below Stack) error {
	m, err := openImage(from, size)
	if err != nil {
		return fmt.Errorf("QEMU's copy of a disk: %w", err)
	}
	return createAndFill(path, size, func(b *File) error {
		return b.importBlocks(ctx, from, m.findBlock, whole, below, func(at int64) error { return punchHole(from, at, Size) })
	})
}

// CreateFromDisk creates a File of the blocks in which a disk differs from below. A block that is written meanwhile
// may get any content.
func CreateFromDisk(ctx context.Context, path string, from *os.File, below Stack) error {
	info, err := from.Stat()
	if err != nil {
		return err
	}
	var data int64 // a large disk is mostly one hole, which is looked up once
	place := func(i int64) (int64, bool, error) {
		if data < i*Size {
			data = findData(from, i*Size)
		}
		if data >= (i+1)*Size {
			return zeroBlock, true, nil
		}
		return i * Size, true, nil
	}
	return createAndFill(path, info.Size(), func(b *File) error {
		return b.importBlocks(ctx, from, place, true, below, func(int64) error { return nil })
	})
}

// CreateUnchanged creates a File without blocks.
func CreateUnchanged(path string, size int64) error {
	return createAndFill(path, size, func(*File) error { return nil })
}

func createAndFill(path string, size int64, fill func(*File) error) error {
	b, err := Create(path, size)
	if err != nil {
		return err
	}
	if err = fill(b); err == nil {
		err = b.Sync()
	}
	if err = errors.Join(err, b.Close()); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}

// importBlocks copies into b the blocks that differ from below. place returns a block's offset in
// from, if it is there. QEMU also reports free space as changed when a guest trims it again.
func (b *File) importBlocks(
	ctx context.Context, from *os.File, place func(int64) (at int64, there bool, err error), whole bool, below Stack, taken func(at int64) error,
) error {
	old, now, empty := make([]byte, Size), make([]byte, Size), make([]byte, Size)
	for i := range blockCount(b.size) {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		at, there, err := place(i)
		if err != nil {
			return err
		}
		if !whole && !there || at == zeroBlock && !below.hasBlock(i) {
			continue // unchanged, or still zeros
		}
		clear(now)
		if at != zeroBlock {
			err = readBlock(from, at, now)
		}
		same, belowErr := isSameIntactBlock(below.readBlock(i, old), old, now)
		switch err = errors.Join(err, belowErr); {
		case err != nil, same:
		case bytes.Equal(now, empty):
			err = b.putZeros(i)
		default:
			err = b.putBlock(i, now)
		}
		if err == nil && at != zeroBlock {
			err = taken(at)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// readBlock reads a block, and pads it with zeros at the end of the file.
func readBlock(r io.ReaderAt, at int64, p []byte) error {
	n, err := r.ReadAt(p, at)
	if errors.Is(err, io.EOF) {
		clear(p[n:])
		return nil
	}
	return err
}
