// Package livemove has what the two ends of a live move share with the service that connects them:
// the steps of each end, and the stream that carries messages and a VM's memory.
//
// The package decides nothing. It limits the size of all that a Stream reads.
package livemove

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/formthefog/formation/crdt/copyrules"
)

// StartLimit is how long both ends wait for the target's QEMU. A small node may need much of it for its first VM,
// and the source's VM runs meanwhile.
const StartLimit = time.Minute

// Host has the VMs of a node. An id is that of a replica's VM.
type Host interface {
	// BeginDeparture prepares a running VM, whose disks are borrowed, for a move to another node.
	BeginDeparture(ctx context.Context, id string) (Departure, error)
	// BeginArrival starts a paused VM without disks, which fits a Departure's offer.
	BeginArrival(ctx context.Context, id string, offer json.RawMessage) (Arrival, error)
}

// Departure is the source's end of a move. The caller calls its methods in this order, and may skip
// to Close at any step.
type Departure interface {
	// Offer describes the VM to the target.
	Offer() json.RawMessage
	// SendMemory returns when the VM is paused, and all of its memory is sent.
	SendMemory(to *Stream) error
	// Freeze closes the VM's log and returns its disks. The VM then runs again only if its host can
	// borrow the disks before anything has changed them.
	Freeze() (Frozen, error)
	// Discard ends the frozen VM. If it returns nil, that VM will never run again.
	Discard() error
	// Close lets a VM that is not frozen run on.
	Close()
}

// Arrival is the target's end of a move. The host does not borrow the VM's disks before Resume or Close.
type Arrival interface {
	// ReceiveMemory returns when the paused VM has loaded all of the source's memory.
	ReceiveMemory(from *Stream) error
	// Resume borrows the disks, which must have exactly the content at Frozen.Position, and lets the
	// VM run.
	Resume(Frozen) error
	// Close ends the VM, unless it has resumed.
	Close()
}

// Frozen describes a VM at the moment of its memory image.
type Frozen struct {
	// Position is the last write to its disks.
	Position copyrules.Position `json:"position"`
	// PausedAt is by the source's clock. It is only for reports.
	PausedAt time.Time `json:"paused_at,omitzero"`
	// Guest is what the target needs in order to talk to the guest.
	Guest json.RawMessage `json:"guest,omitempty"`
}

// Kind tells how the caller should treat an Error.
type Kind string

// The kinds of errors. Any other error means that this try has failed.
const (
	Impossible Kind = "impossible" // the VM can only move by stop and start
	TooEarly   Kind = "too-early"  // the same step may work in a moment
)

// Error is a failure that crosses a Stream. Its text is a clause for users.
type Error struct {
	Kind Kind   `json:"kind,omitempty"`
	Text string `json:"text"`
}

func (e *Error) Error() string { return e.Text }

// Because returns an Error of this kind.
func (k Kind) Because(text string) error { return &Error{k, text} }

// KindOf returns the Kind of an Error in err's chain, or "".
func KindOf(err error) Kind {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Kind
	}
	return ""
}
