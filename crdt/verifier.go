package crdt

import (
	"runtime"

	"github.com/formthefog/formation/crdt/stmt"
)

// verifyChunk is how many statements one goroutine verifies at a time.
const verifyChunk = 128

// verifier verifies and decodes statements on all cores. It passes them to each in their original
// order, on the caller's goroutine.
type verifier struct {
	net  stmt.NetworkID
	each func(*stmt.Statement, *Decoded, error)

	chunk [][]byte
	busy  []chan []verified // results of the running chunks, oldest first
}

type verified struct {
	st   *stmt.Statement
	read *Decoded
	err  error
}

func newVerifier(net stmt.NetworkID, each func(*stmt.Statement, *Decoded, error)) *verifier {
	return &verifier{net: net, each: each}
}

// add queues a statement, which must not change afterwards. It always returns nil; each gets the
// errors.
func (v *verifier) add(raw []byte) error {
	if v.chunk = append(v.chunk, raw); len(v.chunk) == verifyChunk {
		v.startChunk()
		if len(v.busy) > 2*runtime.GOMAXPROCS(0) {
			v.deliverOldest()
		}
	}
	return nil
}

// deliverAll waits for all queued statements and delivers them.
func (v *verifier) deliverAll() {
	v.startChunk()
	for len(v.busy) > 0 {
		v.deliverOldest()
	}
}

func (v *verifier) startChunk() {
	if len(v.chunk) == 0 {
		return
	}
	chunk, done := v.chunk, make(chan []verified, 1)
	go func() {
		out := make([]verified, len(chunk))
		for i, raw := range chunk {
			if out[i].st, out[i].err = stmt.Verify(raw, v.net); out[i].err == nil {
				out[i].read = DecodeBody(out[i].st)
			}
		}
		done <- out
	}()
	v.chunk, v.busy = nil, append(v.busy, done)
}

func (v *verifier) deliverOldest() {
	for _, r := range <-v.busy[0] {
		v.each(r.st, r.read, r.err)
	}
	v.busy = v.busy[1:]
}
