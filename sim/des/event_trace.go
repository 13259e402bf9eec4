package des

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"hash"
)

// trace hashes everything that happens.
type trace struct {
	h      hash.Hash
	buf    []byte
	events uint64
}

func newTrace() trace { return trace{h: sha256.New(), buf: make([]byte, 0, 1<<14)} }

func (t *trace) addEvent(e *event) {
	t.events++
	t.buf = binary.LittleEndian.AppendUint64(t.buf, uint64(e.at))
	t.buf = binary.LittleEndian.AppendUint64(t.buf, uint64(e.kind)<<56|uint64(uint32(e.node))<<24^uint64(uint32(e.from)))
	t.buf = binary.LittleEndian.AppendUint64(t.buf, uint64(e.a))
	t.buf = binary.LittleEndian.AppendUint64(t.buf, uint64(e.b))
	t.flushIfFull()
}

func (t *trace) addResult(what []byte) {
	t.buf = append(t.buf, what...)
	t.flushIfFull()
}

func (t *trace) flushIfFull() {
	if len(t.buf) > cap(t.buf)-256 {
		t.h.Write(t.buf)
		t.buf = t.buf[:0]
	}
}

// sum returns the hash so far, in hexadecimal.
func (t *trace) sum() string {
	t.h.Write(t.buf)
	t.buf = t.buf[:0]
	return hex.EncodeToString(t.h.Sum(nil)[:16])
}
