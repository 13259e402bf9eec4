// Package diskcheck checks the disks of a confidential backup while they are sent to a node.
//
// It shows that a key opens the header of each disk. Only a guest can check the files behind the header.
package diskcheck

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"

	"github.com/formthefog/formation/fogvm/confidential/custody"
)

// The format of a disk in a transfer; see docs/reference/wire.md.
const (
	magic      = "fogdisk1"
	headSize   = len(magic) + 16 // with the size, and the number of blocks
	numberSize = 8
	recordSize = numberSize + custody.HeaderArea // the headers fill the first block
)

// noteSize is the room for the text that marks a disk as not formatted, such as the root disk of a locked guest.
const noteSize = 32

// ErrUnusable means that no guest with the keys could use a disk.
var ErrUnusable = errors.New("no guest could open the backup's disks")

// Writer passes disks on. It fails with ErrUnusable before it has passed the whole first block of a bad one.
type Writer struct {
	to    io.Writer
	keys  [][32]byte
	roles []custody.DiskRole // of the disks that are not checked yet
	start []byte             // of the first of them
	skip  uint64             // the rest of the last checked disk, in bytes
	err   error
}

// NewWriter returns a Writer for disks with these roles. keys are those that the headers may be sealed with.
func NewWriter(to io.Writer, keys [][32]byte, roles ...custody.DiskRole) *Writer {
	return &Writer{to: to, keys: keys, roles: roles}
}

// Write implements io.Writer.
func (w *Writer) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0 && len(w.roles) > 0 && w.err == nil; {
		n := min(uint64(len(rest)), w.skip)
		w.skip -= n
		if n == 0 {
			n = uint64(min(len(rest), w.startSize()-len(w.start)))
			if w.start = append(w.start, rest[:n]...); len(w.start) == w.startSize() {
				w.err = w.finishDisk()
			}
		}
		rest = rest[n:]
	}
	if w.err != nil {
		return 0, w.err
	}
	return w.to.Write(p)
}

// startSize returns how many bytes of the disk are needed, as far as those at hand show it.
func (w *Writer) startSize() int {
	if len(w.start) < headSize || w.blocks() == 0 {
		return headSize
	}
	return headSize + recordSize
}

func (w *Writer) blocks() uint64 { return binary.BigEndian.Uint64(w.start[headSize-8:]) }

func (w *Writer) finishDisk() error {
	role, blocks := w.roles[0], w.blocks()
	if string(w.start[:len(magic)]) != magic || blocks > math.MaxUint64/recordSize {
		return fmt.Errorf("%w: it contains something that is no disk", ErrUnusable)
	}
	area := make([]byte, custody.HeaderArea)
	if blocks > 0 && binary.BigEndian.Uint64(w.start[headSize:]) == 0 {
		area = w.start[headSize+numberSize:]
	}
	w.roles, w.start, w.skip = w.roles[1:], nil, (max(blocks, 1)-1)*recordSize
	isBlank := !slices.ContainsFunc(area[noteSize:], func(b byte) bool { return b != 0 })
	switch {
	case custody.OpensHeaderArea(area, role, w.keys), role == custody.RootDisk && isBlank:
		return nil
	case role == custody.RootDisk:
		return fmt.Errorf("%w: its root disk belongs to another instance, or the header of that disk is damaged", ErrUnusable)
	case isBlank:
		return fmt.Errorf("%w: its volumes are empty, or their header is erased", ErrUnusable)
	}
	return fmt.Errorf("%w: its volumes belong to another instance, or their header is damaged", ErrUnusable)
}

// Finish fails if a disk has not been checked.
func (w *Writer) Finish() error {
	if w.err == nil && len(w.roles) > 0 {
		return fmt.Errorf("%w: a disk is cut off", ErrUnusable)
	}
	return w.err
}
