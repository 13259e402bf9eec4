package blocks

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
)

// SendChanges and ReceiveChanges copy a disk to a host that has similar ones. They take turns:
//
//  1. The sender lists some blocks that may differ from a base that both have, each with its number
//     and its hash. An empty list ends the transfer.
//  2. The receiver answers with a bit for each block that it cannot find on its own disks.
//  3. If there are any, the sender sends each with a bit for each of its pages, and the pages that are
//     not zeros. The receiver answers with an empty message.

const (
	listLimit = 64 // blocks in one list
	listEntry = numberSize + sha256.Size
	// MaxMessage is the size of the longest message.
	MaxMessage = listLimit * (2 + Size)
)

// Peer carries whole messages. The result of Receive is valid until the next call.
type Peer interface {
	Send(message []byte) error
	Receive() ([]byte, error)
}

var (
	errBadChanges = errors.New("the other node has sent malformed changes")
	emptyBlock    [Size]byte
	emptyHash     = sha256.Sum256(emptyBlock[:])
)

// DiskSize returns the size of a source's disk.
func DiskSize(s Source) int64 { return s.diskSize() }

func hasData(s Source, i int64) bool {
	return s != nil && i < blockCount(s.diskSize()) && s.hasBlock(i)
}

// loadBlock reads a block of a source, which is nil for zeros.
func loadBlock(s Source, i int64, p []byte) error {
	if !hasData(s, i) {
		clear(p)
		return nil
	}
	return s.readBlock(i, p)
}

// mayDiffer reports false if two sources surely have the same block, and does not read it.
func mayDiffer(a, b Source, i int64) bool {
	stackA, okA := a.(Stack)
	stackB, okB := b.(Stack)
	if okA && okB && i < blockCount(min(a.diskSize(), b.diskSize())) {
		if fileA, fileB := stackA.fileWith(i), stackB.fileWith(i); fileA != nil && fileB != nil && fileA.f.Name() == fileB.f.Name() {
			return false
		}
	}
	return hasData(a, i) || hasData(b, i)
}

// SendChanges sends a disk. The receiver has base too; nil means zeros. If both are stacks, no Merge may
// have run between their openings. The receiver has the next turn.
func SendChanges(ctx context.Context, peer Peer, from, base Source) error {
	var list []byte
	var contents [][]byte
	for i, count := int64(0), blockCount(from.diskSize()); i < count; i++ {
		if err := ctx.Err(); err != nil {
			return err
		}
		if mayDiffer(from, base, i) {
			p := make([]byte, Size)
			if err := loadBlock(from, i, p); err != nil {
				return err
			}
			hash := sha256.Sum256(p)
			list, contents = append(binary.BigEndian.AppendUint64(list, uint64(i)), hash[:]...), append(contents, p)
		}
		if len(contents) == listLimit || i == count-1 && len(contents) > 0 {
			if err := offerBlocks(peer, list, contents); err != nil {
				return err
			}
			list, contents = nil, nil
		}
	}
	return peer.Send(nil)
}

func ask(peer Peer, message []byte) ([]byte, error) {
	if err := peer.Send(message); err != nil {
		return nil, err
	}
	return peer.Receive()
}

func offerBlocks(peer Peer, list []byte, contents [][]byte) error {
	answer, err := ask(peer, list)
	if err != nil {
		return err
	}
	if len(answer) != 8 {
		return errBadChanges
	}
	var message []byte
	for k, p := range contents {
		if binary.BigEndian.Uint64(answer)>>k&1 == 0 {
			continue
		}
		at, pages := len(message), uint16(0)
		message = append(message, 0, 0)
		for n := range Size / pageSize {
			if page := p[n*pageSize:][:pageSize]; !bytes.Equal(page, emptyBlock[:pageSize]) {
				message, pages = append(message, page...), pages|1<<n
			}
		}
		binary.BigEndian.PutUint16(message[at:], pages)
	}
	if message != nil {
		_, err = ask(peer, message)
	}
	return err
}

// Target describes the file that ReceiveChanges creates. Each source may be nil.
type Target struct {
	Path string
	Size int64
	// Raw asks for a raw disk. Otherwise the result is a File of the blocks that differ from Below.
	Raw   bool
	Below Source
	Base  Source // as for SendChanges
	// Similar is a disk in which blocks are looked up. It may change meanwhile.
	Similar Source
	// Spend is called before bytes are stored, and may refuse them.
	Spend func(bytes uint64) error
}

type receiver struct {
	Target
	ctx      context.Context
	put      func(i int64, p []byte) error
	next     int64 // the first block that no list has passed
	now, old []byte
}

// ReceiveChanges creates a synced file from the messages of SendChanges. The caller has the next turn,
// and removes the file after an error.
func ReceiveChanges(ctx context.Context, peer Peer, t Target) error {
	r := &receiver{Target: t, ctx: ctx, now: make([]byte, Size), old: make([]byte, Size)}
	if !t.Raw {
		return createAndFill(t.Path, t.Size, func(b *File) error {
			r.put = b.putBlock
			return r.receive(peer)
		})
	}
	f, err := os.OpenFile(t.Path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	r.Below, r.put = nil, func(i int64, p []byte) error {
		_, err := f.WriteAt(bytes.TrimRight(p, "\x00"), i*Size)
		return err
	}
	if err = f.Truncate(t.Size); err == nil {
		err = r.receive(peer)
	}
	if err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

type listedBlock struct {
	number int64
	hash   [sha256.Size]byte
}

func (r *receiver) receive(peer Peer) error {
	for {
		list, err := peer.Receive()
		switch {
		case err != nil:
			return err
		case len(list) == 0:
			return r.copyBase(blockCount(r.Size))
		case len(list)%listEntry != 0 || len(list) > listLimit*listEntry:
			return errBadChanges
		}
		missing, bits, err := r.findListed(list)
		if err != nil {
			return err
		}
		if err := peer.Send(binary.BigEndian.AppendUint64(nil, bits)); err != nil {
			return err
		}
		if bits == 0 {
			continue
		}
		message, err := peer.Receive()
		if err != nil {
			return err
		}
		if err := r.storeSent(missing, message); err != nil {
			return err
		}
		if err := peer.Send(nil); err != nil {
			return err
		}
	}
}

// findListed stores the listed blocks that this host has, and returns the others.
func (r *receiver) findListed(list []byte) (missing []listedBlock, bits uint64, err error) {
	for k, entry := range slices.Collect(slices.Chunk(list, listEntry)) {
		b := listedBlock{int64(binary.BigEndian.Uint64(entry)), [sha256.Size]byte(entry[numberSize:])}
		if b.number < r.next || b.number >= blockCount(r.Size) {
			return nil, 0, fmt.Errorf("%w: block %d is out of order or out of range", errBadChanges, b.number)
		}
		if err := r.copyBase(b.number); err != nil {
			return nil, 0, err
		}
		r.next++
		if !r.find(b) {
			missing, bits = append(missing, b), bits|1<<k
		} else if err := r.store(b.number); err != nil {
			return nil, 0, err
		}
	}
	return missing, bits, nil
}

// find looks for a block, and leaves it in r.now. A block that cannot be read is not found.
func (r *receiver) find(b listedBlock) bool {
	if b.hash == emptyHash {
		clear(r.now)
		return true
	}
	return slices.ContainsFunc([]Source{r.Similar, r.Below, r.Base}, func(s Source) bool {
		return hasData(s, b.number) && s.readBlock(b.number, r.now) == nil && sha256.Sum256(r.now) == b.hash
	})
}

// copyBase stores the blocks before end that no list has named.
func (r *receiver) copyBase(end int64) error {
	for ; r.next < end; r.next++ {
		if err := r.ctx.Err(); err != nil {
			return err
		}
		if mayDiffer(r.Base, r.Below, r.next) {
			if err := loadBlock(r.Base, r.next, r.now); err != nil {
				return err
			}
			if err := r.store(r.next); err != nil {
				return err
			}
		}
	}
	return nil
}

func (r *receiver) storeSent(missing []listedBlock, message []byte) error {
	for _, b := range missing {
		if len(message) < 2 {
			return errBadChanges
		}
		pages := binary.BigEndian.Uint16(message)
		message = message[2:]
		clear(r.now)
		for n := range Size / pageSize {
			if pages>>n&1 != 0 {
				message = message[copy(r.now[n*pageSize:][:pageSize], message):]
			}
		}
		if sha256.Sum256(r.now) != b.hash {
			return fmt.Errorf("%w: block %d does not match its hash", errBadChanges, b.number)
		}
		if err := r.store(b.number); err != nil {
			return err
		}
	}
	return nil
}

// store stores r.now, unless Below has it.
func (r *receiver) store(i int64) error {
	clear(r.now[min(Size, r.Size-i*Size):])
	if same, err := isSameIntactBlock(loadBlock(r.Below, i, r.old), r.old, r.now); same || err != nil {
		return err
	}
	if !bytes.Equal(r.now, emptyBlock[:]) {
		if err := r.Spend(Size); err != nil {
			return err
		}
	}
	return r.put(i, r.now)
}
