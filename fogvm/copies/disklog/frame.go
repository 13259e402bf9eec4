package disklog

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
)

const (
	pageSize    = 4 << 10  // the unit in which zeros are left out
	blockSize   = 64 << 10 // the unit of comparison
	extentSize  = 4 << 20  // the unit of bounds
	maxPayload  = 256 << 10
	maxDiskSize = 16 << 40
	headerSize  = 24

	streamVersion = 1
	heartbeat     = 500 * time.Millisecond
)

var zeros [blockSize]byte

func isZero(p []byte) bool { return bytes.Equal(p, zeros[:len(p)]) }

type kind uint8

// The kinds of frames. Their numbers are on the wire and in journals, and never change.
const (
	// From the sender. The journal stores the first five.
	kindShape  kind = 1 // payload: shape
	kindWrite  kind = 2 // disk, a: offset, payload. flag: a kindBound gives the bound, not the commit
	kindZero   kind = 3 // disk, a: offset, b: length. flag: as for kindWrite
	kindBound  kind = 4 // disk, a: offset, payload: position
	kindCommit kind = 5 // a, b: position. flag: it ends a Give
	kindHello  kind = 6 // payload: hello
	kindList   kind = 7 // b: request, payload: listRequest
	kindHash   kind = 8 // disk, a: offset of an extent, b: request. flag: read past the cache
	kindFetch  kind = 9 // disk, a: offset of a block, b: request
	kindPing   kind = 10

	// From the follower.
	kindWelcome kind = 11 // payload: welcome
	kindReply   kind = 12 // b: request, payload. flag: more frames follow
	kindAck     kind = 13 // a, b: position
	kindAlive   kind = 14
	kindRefusal kind = 15 // a: index in refusals, payload: text
)

// frame is the unit of a stream, and of the journal.
type frame struct {
	kind    kind
	disk    int
	flag    bool
	a, b    uint64
	payload []byte
}

func positionFrame(k kind, p rules.Position) frame {
	return frame{kind: k, a: uint64(p.Epoch), b: p.Seq}
}

// jsonFrame encodes one of this package's plain structs, which cannot fail.
func jsonFrame(k kind, v any) frame {
	payload, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return frame{kind: k, payload: payload}
}

func (f frame) position() rules.Position { return rules.Position{Epoch: rules.Epoch(f.a), Seq: f.b} }
func (f frame) offset() int64            { return int64(f.a) }

// length returns the number of bytes that a write or a zero covers.
func (f frame) length() int64 {
	if f.kind == kindZero {
		return int64(f.b)
	}
	return int64(len(f.payload))
}

func (f frame) appendTo(b []byte) []byte {
	var flag byte
	if f.flag {
		flag = 1
	}
	b = order.AppendUint32(append(b, byte(f.kind), byte(f.disk), flag, 0), uint32(len(f.payload)))
	return append(order.AppendUint64(order.AppendUint64(b, f.a), f.b), f.payload...)
}

var errMalformed = errors.New("the stream of disk writes is malformed")

// readFrame reads one frame into *buf, which then has its encoding. The payload is a part of it.
func readFrame(r io.Reader, buf *[]byte) (frame, error) {
	b := slices.Grow((*buf)[:0], headerSize)[:headerSize]
	if _, err := io.ReadFull(r, b); err != nil {
		return frame{}, err
	}
	f := frame{kind: kind(b[0]), disk: int(b[1]), flag: b[2] == 1, a: order.Uint64(b[8:]), b: order.Uint64(b[16:])}
	n := order.Uint32(b[4:])
	if n > maxPayload || f.disk >= Disks || b[2] > 1 || b[3] != 0 {
		return frame{}, errMalformed
	}
	b = slices.Grow(b, int(n))[:headerSize+n]
	*buf, f.payload = b, b[headerSize:]
	_, err := io.ReadFull(r, f.payload)
	return f, err
}

// appendContent encodes the content of a range as writes, and its pages of zeros as zeros.
func appendContent(b []byte, disk int, p []byte, off int64, compared bool) []byte {
	pageEnd := func(i int) int { return min(len(p), i+int(pageSize-(off+int64(i))%pageSize)) }
	for len(p) > 0 {
		n := pageEnd(0)
		zero := isZero(p[:n])
		for n < len(p) && pageEnd(n) <= maxPayload && isZero(p[n:pageEnd(n)]) == zero {
			n = pageEnd(n)
		}
		f := frame{kind: kindWrite, disk: disk, flag: compared, a: uint64(off), payload: p[:n]}
		if zero {
			f.kind, f.b, f.payload = kindZero, uint64(n), nil
		}
		b, p, off = f.appendTo(b), p[n:], off+int64(n)
	}
	return b
}

type hello struct {
	Version int         `json:"version"`
	Origin  uint64      `json:"origin"`
	Epoch   rules.Epoch `json:"epoch"`
	Give    bool        `json:"give,omitempty"`
}

type welcome struct {
	ID       uint64         `json:"id"`
	Whole    bool           `json:"whole"`
	Position rules.Position `json:"position"`
	History  history        `json:"history"`
	// Replaced is as in shape; Changed says that a disk has changed at rest since.
	Replaced [Disks]rules.Position `json:"replaced"`
	Changed  [Disks]bool           `json:"changed"`
}

// listRequest asks for the extents with a bound after a position, and for those with data on some disks.
type listRequest struct {
	After    rules.Position `json:"after"`
	WithData [Disks]bool    `json:"with_data"`
}

func (f frame) unmarshal(want kind, v any) error {
	if f.kind != want || json.Unmarshal(f.payload, v) != nil {
		return fmt.Errorf("%w: frame of kind %d", errMalformed, f.kind)
	}
	return nil
}
