package shimwire

import (
	"context"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/sleep"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/panics"
)

// EndLease, sent instead of a time, ends the lease at once.
const EndLease = -1

// NewLeaseEnd returns the end of a lease after a request for until. Only EndLease can shorten it.
func NewLeaseEnd(before, until time.Duration) time.Duration {
	if until == EndLease {
		return min(before, boottime.Now())
	}
	return max(before, until)
}

// RelayExec is like relay without half closes. The end of input is a frame, so a client that closes
// is gone, and an exit frame ends the stream.
func RelayExec(client, command net.Conn) {
	go func() {
		defer panics.Contain(panics.Stream, nil)
		defer command.Close()
		_, _ = io.Copy(command, client)
	}()
	_, _ = io.Copy(client, command) // which side ended does not matter: both are closed
	client.Close()
	command.Close()
}

// EnterFor wakes a VM for a request that needs its guest. Copies, moves and stops do that themselves.
func EnterFor(ctx context.Context, g *sleep.Gate, r Request) (leave func(), err error) {
	switch r.Op {
	case OpDial, OpDialUDP:
		return g.Enter(ctx, sleep.Visit, fmt.Sprintf("a connection to port %d", r.Port))
	case OpExec:
		return g.Enter(ctx, sleep.Visit, "a command or a job")
	case OpGrow, OpReboot:
		return g.Enter(ctx, sleep.Chore, "its owner")
	}
	return func() {}, nil
}
