package blocks

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
)

// ErrDamaged means that a block or a file is not what was written.
var ErrDamaged = errors.New("the node's disk has damaged the checkpoint")

const sumSize = 4

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	emptySum   = crc32.Checksum(emptyBlock[:], castagnoli)
)

// sumOf is 0 for a block of zeros, so that the sums are as sparse as the blocks.
func sumOf(block []byte) uint32 { return crc32.Checksum(block, castagnoli) ^ emptySum }

func (b *File) sumAt(i int64) int64 { return blockCount(b.size)*Size + i*sumSize }

func (b *File) putSum(i int64, sum uint32) error {
	if !b.hasSums {
		return nil
	}
	_, err := b.f.WriteAt(binary.BigEndian.AppendUint32(nil, sum), b.sumAt(i))
	return err
}

// storedSum returns the sum that block i should have. A file without sums is taken on trust.
func (b *File) storedSum(i int64) (uint32, error) {
	if !b.hasSums {
		block := make([]byte, Size)
		err := readBlock(b.f, i*Size, block)
		return sumOf(block), err
	}
	var sum [sumSize]byte
	_, err := b.f.ReadAt(sum[:], b.sumAt(i))
	return binary.BigEndian.Uint32(sum[:]), err
}

// readChecked fills p with block i. It does so also if it returns ErrDamaged.
func (b *File) readChecked(i int64, p []byte) error {
	if err := readBlock(b.f, i*Size, p); err != nil || !b.hasSums {
		return err
	}
	sum, err := b.storedSum(i)
	if err == nil && sum != sumOf(p) {
		err = fmt.Errorf("%w at byte %d; run the command again", ErrDamaged, i*Size)
	}
	return err
}

// isSameIntactBlock compares a block with an old one, whose read has returned readErr. A damaged old block
// differs from every block, so that a new file never builds on it.
func isSameIntactBlock(readErr error, old, now []byte) (bool, error) {
	if errors.Is(readErr, ErrDamaged) {
		return false, nil
	}
	return readErr == nil && bytes.Equal(old, now), readErr
}

// isZeros reports whether block i is zeros and should be, without reading it.
func (b *File) isZeros(i int64) bool {
	if hole := isHole(b.f, i*Size); !hole || !b.hasSums {
		return hole
	}
	sum, err := b.storedSum(i)
	return err == nil && sum == 0
}

// Verify reads the stack's content, and returns ErrDamaged if a block does not match its sum.
func (s Stack) Verify() error {
	block := make([]byte, Size)
	for i := range blockCount(s.diskSize()) {
		if b := s.fileWith(i); b != nil && b.hasSums && !b.isZeros(i) {
			if err := b.readChecked(i, block); err != nil {
				return err
			}
		}
	}
	return nil
}

// Scan verifies stacks that share files, and reads each file once. It has the damaged blocks by the file's name.
type Scan map[string][]int64

// Verify is like Stack.Verify.
func (s Scan) Verify(stack Stack) error {
	block := make([]byte, Size)
	for _, b := range stack {
		damaged, isRead := s[b.f.Name()]
		for i := int64(0); !isRead && b.hasSums && i < blockCount(b.size); i++ {
			if !b.Has(i) || b.isZeros(i) {
				continue
			}
			if err := b.readChecked(i, block); errors.Is(err, ErrDamaged) {
				damaged = append(damaged, i)
			} else if err != nil {
				return err
			}
		}
		s[b.f.Name()] = damaged
		if slices.ContainsFunc(damaged, func(i int64) bool { return stack.fileWith(i) == b }) {
			return fmt.Errorf("%w in %s", ErrDamaged, b.f.Name())
		}
	}
	return nil
}
