// Package blocks stores the blocks of a disk that changed between two moments, in files that use
// only as much space as the change.
package blocks

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// Size is the size of a block in bytes. QEMU's dirty bitmaps use the same granularity.
const Size = 64 << 10

// A File contains some blocks of a disk. Each is at its own offset in a sparse file, so a block of
// zeros needs no space. After the disk's end come a checksum for each block, a bitmap of the blocks
// that the file contains, and a trailer: fileMagic and the disk's size. The files of acb620b3 have
// magicWithoutSums, and no checksums.
type File struct {
	f       *os.File
	size    int64 // of the disk
	bitmap  []byte
	hasSums bool
}

const (
	fileMagic        = "fogblks2"
	magicWithoutSums = "fogblks1"
	trailerSize      = int64(len(fileMagic)) + 8
)

func blockCount(size int64) int64 { return (size + Size - 1) / Size }
func mapSize(size int64) int64    { return (blockCount(size) + 7) / 8 }

func (b *File) mapStart() int64 {
	if b.hasSums {
		return b.sumAt(blockCount(b.size))
	}
	return blockCount(b.size) * Size
}

// Create creates a File without blocks. The path must not exist.
func Create(path string, size int64) (*File, error) {
	if size <= 0 {
		return nil, fmt.Errorf("invalid disk size: %d bytes", size)
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	b := &File{f: f, size: size, bitmap: make([]byte, mapSize(size)), hasSums: true}
	if err := b.Sync(); err != nil {
		return nil, errors.Join(err, f.Close(), os.Remove(path))
	}
	return b, nil
}

// Open opens a File that Create made.
func Open(path string) (*File, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	b, err := readTrailer(f)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", path, err), f.Close())
	}
	return b, nil
}

func readTrailer(f *os.File) (*File, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	var end [trailerSize]byte
	if _, err := f.ReadAt(end[:], max(0, info.Size()-trailerSize)); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	magic, size := string(end[:len(fileMagic)]), int64(binary.BigEndian.Uint64(end[len(fileMagic):]))
	b := &File{f: f, size: size, hasSums: magic == fileMagic}
	if !b.hasSums && magic != magicWithoutSums || size <= 0 || size > info.Size() || b.mapStart()+mapSize(size)+trailerSize != info.Size() {
		return nil, fmt.Errorf("%w: it has no map of its blocks", ErrDamaged)
	}
	b.bitmap = make([]byte, mapSize(size))
	_, err = f.ReadAt(b.bitmap, b.mapStart())
	return b, err
}

// Close closes the file. Blocks added since the last Sync are lost.
func (b *File) Close() error { return b.f.Close() }

// Sync writes the bitmap, after flushing the blocks that it lists.
func (b *File) Sync() error {
	if err := unix.Fdatasync(int(b.f.Fd())); err != nil {
		return fmt.Errorf("sync: %w", err)
	}
	magic := magicWithoutSums
	if b.hasSums {
		magic = fileMagic
	}
	end := binary.BigEndian.AppendUint64([]byte(magic), uint64(b.size))
	if _, err := b.f.WriteAt(append(b.bitmap[:len(b.bitmap):len(b.bitmap)], end...), b.mapStart()); err != nil {
		return err
	}
	return b.f.Sync()
}

// Blocks returns the number of blocks in the file.
func (b *File) Blocks() (n int64) {
	for i := range blockCount(b.size) {
		if b.Has(i) {
			n++
		}
	}
	return n
}

// Stat returns the disk size recorded in a file, and whether the file contains any blocks.
func Stat(path string) (size int64, any bool, err error) {
	b, err := Open(path)
	if err != nil {
		return 0, false, err
	}
	return b.size, b.Blocks() > 0, b.Close()
}

// Has reports whether the file contains block i.
func (b *File) Has(i int64) bool { return i < blockCount(b.size) && b.bitmap[i/8]&(1<<(i%8)) != 0 }

func (b *File) markPresent(i int64) { b.bitmap[i/8] |= 1 << (i % 8) }

// copyBlock copies block i from another file. A damaged block stays recognisable by its sum.
func (b *File) copyBlock(i int64, from *File) error {
	sum, err := from.storedSum(i)
	if err := errors.Join(err, copyRange(b.f, i*Size, from.f, i*Size, Size)); err != nil {
		return err
	}
	b.markPresent(i)
	return b.putSum(i, sum)
}

// pageSize is the unit of holes on most file systems.
const pageSize = 4 << 10

// putBlock writes block i, which the file must not have yet. Zeros at its ends stay holes.
func (b *File) putBlock(i int64, p []byte) error {
	start := (len(p) - len(bytes.TrimLeft(p, "\x00"))) / pageSize * pageSize
	if _, err := b.f.WriteAt(bytes.TrimRight(p[start:], "\x00"), i*Size+int64(start)); err != nil {
		return err
	}
	b.markPresent(i)
	return b.putSum(i, sumOf(p))
}

func (b *File) putZeros(i int64) error {
	if err := punchHole(b.f, i*Size, Size); err != nil {
		return err
	}
	b.markPresent(i)
	return nil
}

// copyRange copies part of a file and preserves holes.
func copyRange(to *os.File, toAt int64, from *os.File, fromAt, n int64) error {
	for n > 0 {
		data, err := unix.Seek(int(from.Fd()), fromAt, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) || err == nil && data >= fromAt+n {
			return punchHole(to, toAt, n)
		}
		if err != nil {
			return fmt.Errorf("find data: %w", err)
		}
		if hole := data - fromAt; hole > 0 {
			if err := punchHole(to, toAt, hole); err != nil {
				return err
			}
			fromAt, toAt, n = data, toAt+hole, n-hole
		}
		end, err := unix.Seek(int(from.Fd()), fromAt, unix.SEEK_HOLE)
		if err != nil {
			return fmt.Errorf("find holes: %w", err)
		}
		part := min(n, end-fromAt)
		if _, err := io.Copy(io.NewOffsetWriter(to, toAt), io.NewSectionReader(from, fromAt, part)); err != nil {
			return err
		}
		fromAt, toAt, n = fromAt+part, toAt+part, n-part
	}
	return nil
}

func punchHole(f *os.File, at, n int64) error {
	err := unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, at, n)
	if errors.Is(err, unix.EOPNOTSUPP) {
		_, err = io.Copy(io.NewOffsetWriter(f, at), io.LimitReader(zeros{}, n))
	}
	if err != nil {
		return fmt.Errorf("write zeros: %w", err)
	}
	return nil
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}
