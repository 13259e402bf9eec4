package statesync

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/bits"
	"regexp"

	"github.com/formthefog/formation/crdt/stmt"
)

const (
	// logMagic starts every log. A new log format needs a value that differs in more than one bit.
	logMagic    = "formation/log/1\n"
	frameHeader = 8 // length and CRC-32C, both little endian uint32
	maxFrame    = frameHeader + stmt.MaxStatement
)

var (
	castagnoli  = crc32.MakeTable(crc32.Castagnoli)
	anyLogMagic = regexp.MustCompile(`^formation/log/\d+\n`)
)

var errForeignLog = errors.New("crdt: " + logName + " is of another version; " +
	"run the version that wrote it, or move the file away so that peers restore the state")

func appendFrame(b, raw []byte) []byte {
	b = binary.LittleEndian.AppendUint32(b, uint32(len(raw)))
	b = binary.LittleEndian.AppendUint32(b, crc32.Checksum(raw, castagnoli))
	return append(b, raw...)
}

// logScan is the condition of a log that was read to its end.
type logScan struct {
	size      int64 // of the file; 0 if the header is incomplete
	frames    int   // those that were read, including corrected ones
	good      int64 // bytes before the first damage
	end       int64 // where the last frame that was read ends
	skipped   int64 // bytes before end that belong to no frame
	hasHeader bool
	damage    error // the first one
}

// readFrames calls each for every frame of r that is intact, or becomes so if one bit is flipped. It skips other
// damage byte by byte. A frame that it finds by chance does no harm, because every statement is signed.
func readFrames(r io.Reader, each func(offset int64, raw []byte) error) (s logScan, err error) {
	br := bufio.NewReaderSize(r, 1<<16)
	head, err := peekUpTo(br, 2*len(logMagic))
	if err != nil || len(head) < len(logMagic) {
		return s, err
	}
	switch flipped := countFlippedBits(head, []byte(logMagic)); {
	case flipped > 1 && anyLogMagic.Match(head):
		return s, fmt.Errorf("%w (it begins with %q, not %q)", errForeignLog, anyLogMagic.Find(head), logMagic)
	case flipped > 0:
		s.damage, s.hasHeader = errors.New("the header is wrong"), flipped == 1
	default:
		s.hasHeader = true
	}
	s.end = int64(len(logMagic))
	for step := len(logMagic); ; {
		if _, err := br.Discard(step); err != nil {
			return s, fmt.Errorf("read log: %w", err)
		}
		if s.size += int64(step); s.damage == nil {
			s.good = s.size
		}
		window, err := peekUpTo(br, maxFrame)
		if err != nil || len(window) == 0 {
			return s, err
		}
		raw, damage := checkFrame(window)
		if s.damage == nil {
			s.damage = damage
		}
		if damage != nil && s.size == s.end {
			raw = correctOneBit(window)
		}
		if raw == nil {
			step = 1
			continue
		}
		if err := each(s.size, bytes.Clone(raw)); err != nil {
			return s, err
		}
		step = frameHeader + len(raw)
		s.frames++
		s.skipped += s.size - s.end
		s.end = s.size + int64(step)
	}
}

// peekUpTo returns fewer than n bytes only at the end of the file. A read error does not mean that the log is damaged.
func peekUpTo(r *bufio.Reader, n int) ([]byte, error) {
	b, err := r.Peek(n)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("read log: %w", err)
	}
	return b, nil
}

func countFlippedBits(got, want []byte) (n int) {
	for i := range want {
		n += bits.OnesCount8(got[i] ^ want[i])
	}
	return n
}

// The ways in which a frame can be damaged.
var (
	errFrameShort    = errors.New("the file ends inside a frame")
	errFrameLength   = errors.New("a frame has an impossible length")
	errFrameChecksum = errors.New("a frame has a wrong checksum")
)

// checkFrame returns the statement of the frame at the start of b.
func checkFrame(b []byte) ([]byte, error) {
	if len(b) < frameHeader {
		return nil, errFrameShort
	}
	n := binary.LittleEndian.Uint32(b)
	switch {
	case n == 0 || n > stmt.MaxStatement: // a file that was extended just before a crash reads as zeros
		return nil, errFrameLength
	case int(n) > len(b)-frameHeader:
		return nil, errFrameShort
	}
	raw := b[frameHeader : frameHeader+n]
	if crc32.Checksum(raw, castagnoli) != binary.LittleEndian.Uint32(b[4:]) {
		return nil, errFrameChecksum
	}
	return raw, nil
}

// correctOneBit returns the statement of the frame at the start of b if only one bit of the frame is wrong, or else nil.
// At this length, CRC-32C fits no other frame that is a single bit away.
func correctOneBit(b []byte) []byte {
	if len(b) < frameHeader {
		return nil
	}
	suspects := 4 // the length
	if _, err := checkFrame(b); errors.Is(err, errFrameChecksum) {
		suspects = frameHeader + int(binary.LittleEndian.Uint32(b))
	}
	b = bytes.Clone(b)
	for bit := range 8 * suspects {
		b[bit/8] ^= 1 << (bit % 8)
		if raw, err := checkFrame(b); err == nil {
			return raw
		}
		b[bit/8] ^= 1 << (bit % 8)
	}
	return nil
}
