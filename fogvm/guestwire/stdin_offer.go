package guestwire

import "io"

// A client may not know whether its input is meant for the command: in a shell's "while read" loop,
// the input belongs to the loop. With ExecRequest.OfferStdin, the client shows the command the start
// of the input without consuming it, and passes the input on only if the command reads.
//
//  1. The client sends FrameEOF, which the agents of version bac285a6 and those in confidential packs expect.
//  2. The agent ignores that frame, and sends an empty FrameTaken.
//  3. The client sends the start of the input, or FrameEOF.
//  4. The agent acknowledges those bytes when the command has read any of them.
//
// Silence never ends the input: a slow pg_dump looks like an inherited pipe, and psql succeeds on empty input. A
// command that does read, inside a loop over a pipe, takes the loop's input. Nothing tells that case from a script
// that is fed by a pipe.

// MaxOffer limits the bytes that are offered, so that they fit into a pipe.
const MaxOffer = 4 << 10

// Peeker is input that can be offered.
type Peeker interface {
	io.Reader
	// Invite is called, before RunExec returns, if the agent takes offers.
	Invite()
	// Peek waits for input, and returns up to MaxOffer bytes without consuming them. It returns none
	// if there is no input, or when done is closed.
	Peek(done <-chan struct{}) []byte
}

// offerStdin reports whether the command has read from the offer. Otherwise, its input has ended.
func (f *FrameWriter) offerStdin(in Peeker, window *stdinCredit, done <-chan struct{}) bool {
	acknowledged := func() bool {
		select {
		case <-window.more:
			return true
		case <-done:
			return false
		}
	}
	if f.Send(FrameEOF, nil) != nil || !acknowledged() {
		return false
	}
	offer := in.Peek(done)
	if len(offer) > 0 && f.Send(FrameStdin, offer) == nil && acknowledged() {
		if _, err := io.CopyN(io.Discard, in, int64(len(offer))); err == nil {
			return true
		}
	}
	_ = f.Send(FrameEOF, nil) // RunExec reports a lost connection
	return false
}
