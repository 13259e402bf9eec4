package blocks

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"os"

	"golang.org/x/sys/unix"
)

// The transfer format is transferMagic, the disk's size and the number of blocks. The blocks follow
// in order, each preceded by its number. Omitted blocks are zeros.

const (
	transferMagic = "fogdisk1"
	headSize      = len(transferMagic) + 16
	numberSize    = 8
)

// TransferSize returns the length of a transfer with the given number of blocks, in bytes.
func TransferSize(blocks int64) int64 { return int64(headSize) + blocks*(numberSize+Size) }

// Disk is a Source that reads a raw disk file.
type Disk struct {
	f    *os.File
	size int64
}

// OpenDisk opens a raw disk file.
func OpenDisk(path string) (*Disk, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &Disk{f, info.Size()}, nil
}

// Close closes the file.
func (d *Disk) Close() error { return d.f.Close() }

func (d *Disk) diskSize() int64 { return d.size }

func (d *Disk) hasBlock(i int64) bool { return !isHole(d.f, i*Size) }

// isHole reports whether the block at an offset is certain to be zeros, without reading it.
func isHole(f *os.File, at int64) bool { return findData(f, at) >= at+Size }

// findData returns the end of the hole at an offset, or that offset if it may have data.
func findData(f *os.File, at int64) int64 {
	data, err := unix.Seek(int(f.Fd()), at, unix.SEEK_DATA)
	if errors.Is(err, unix.ENXIO) {
		return math.MaxInt64
	} else if err != nil {
		return at // the read reports the error
	}
	return data
}

func (d *Disk) readBlock(i int64, p []byte) error { return readBlock(d.f, i*Size, p) }

func (s Stack) diskSize() int64 { return s[0].size }

func (s Stack) hasBlock(i int64) bool {
	b := s.fileWith(i)
	return b != nil && !b.isZeros(i)
}

// Source provides the blocks of a disk. It is a Disk or a non-empty Stack.
type Source interface {
	diskSize() int64
	hasBlock(i int64) bool
	readBlock(i int64, p []byte) error
	Close() error
}

// SendSize returns the number of bytes that Send writes.
func SendSize(from Source) int64 { return TransferSize(countBlocks(from)) }

func countBlocks(from Source) (total int64) {
	for i := range blockCount(from.diskSize()) {
		if from.hasBlock(i) {
			total++
		}
	}
	return total
}

// Send writes a disk to w. It first calls size with the number of bytes that it will write.
func Send(ctx context.Context, w io.Writer, from Source, size func(int64) error) error {
	total := countBlocks(from)
	if err := size(TransferSize(total)); err != nil {
		return err
	}
	head := binary.BigEndian.AppendUint64([]byte(transferMagic), uint64(from.diskSize()))
	if _, err := w.Write(binary.BigEndian.AppendUint64(head, uint64(total))); err != nil {
		return err
	}
	record := make([]byte, numberSize+Size)
	for i := int64(0); total > 0; i++ {
		if i == blockCount(from.diskSize()) {
			return errors.New("the disk has changed during the transfer")
		}
		if !from.hasBlock(i) {
			continue
		}
		total--
		binary.BigEndian.PutUint64(record, uint64(i))
		if err := errors.Join(ctx.Err(), from.readBlock(i, record[numberSize:])); err != nil {
			return err
		}
		if _, err := w.Write(record); err != nil {
			return err
		}
	}
	return nil
}

// ErrTooLarge means that a received disk exceeds the size that the caller allows.
var ErrTooLarge = errors.New("the data does not fit")

// Receive writes the disk from Send into the empty file to. It rejects a disk that is larger than
// most bytes, or whose blocks need more than room bytes.
func Receive(ctx context.Context, to *os.File, r io.Reader, most int64, room uint64) error {
	var head [headSize]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return fmt.Errorf("it is cut off: %w", err)
	}
	size, total := binary.BigEndian.Uint64(head[len(transferMagic):]), binary.BigEndian.Uint64(head[len(transferMagic)+8:])
	switch {
	case string(head[:len(transferMagic)]) != transferMagic:
		return errors.New("it is not a disk")
	case size == 0 || size > uint64(most):
		return fmt.Errorf("%w: it contains a disk of %d MiB, but there is room for only %d MiB", ErrTooLarge, size>>20, most>>20)
	case total > uint64(blockCount(int64(size))):
		return errors.New("it has more blocks than its disk")
	case total*Size > room:
		return fmt.Errorf("it needs %d MiB, and the disk of its node has %d MiB to spare", total*Size>>20, room>>20)
	}
	if err := to.Truncate(int64(size)); err != nil {
		return err
	}
	record, next := make([]byte, numberSize+Size), uint64(0)
	for range total {
		if _, err := io.ReadFull(r, record); err != nil {
			return fmt.Errorf("it is cut off: %w", err)
		}
		i := binary.BigEndian.Uint64(record)
		if i < next || i >= uint64(blockCount(int64(size))) {
			return fmt.Errorf("block %d is out of order or out of range", i)
		}
		next = i + 1
		at := int64(i) * Size
		data := record[numberSize:][:min(Size, int64(size)-at)]
		if _, err := to.WriteAt(data, at); err != nil {
			return err
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return nil
}
