// Package limits slows the guests of strangers down, and carries their flows to the node's log. A Limiter
// works in each shim, a Sharer in formd, and one stream connects each Limiter to the Sharer.
//
// The limits are totals, because VMs and keys cost nothing. A fixed part for each guest would leave one busy guest
// among twenty idle ones a twentieth. formd writes the log of flows, because a guest may take its shim over, and
// must not reach the entries of others.
//
// Guarantees:
//   - The guests of strangers share each limit of the node. Each may always use an equal part, and may
//     borrow what the others leave. A loan ends within about two seconds after its lender gets busy.
//   - A Limiter keeps its last limits while formd is away, and keeps flows until formd has saved them.
//   - The Sharer does not trust a Limiter. A false report cannot take another guest below an equal part.
//
// Not guaranteed: a Limiter enforces the limits, so a guest that has taken its shim over has none.
package limits

import (
	"bufio"
	"cmp"
	"encoding/json"
	"io"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
)

// Rates are amounts per second. As a limit, zero means none.
type Rates struct {
	SendSpeed    uint64 `json:"send_speed,omitempty"` // in bytes, as in guestnet.Limits
	ReceiveSpeed uint64 `json:"receive_speed,omitempty"`
	Connections  uint64 `json:"connections,omitempty"`
	// DiskSpeed and DiskOperations count the reads and writes of all disks, also of the pack's layers.
	DiskSpeed      uint64 `json:"disk_speed,omitempty"`
	DiskOperations uint64 `json:"disk_operations,omitempty"`
}

func (r *Rates) fields() [5]*uint64 {
	return [...]*uint64{&r.SendSpeed, &r.ReceiveSpeed, &r.Connections, &r.DiskSpeed, &r.DiskOperations}
}

// Limits apply to one guest, or to several together.
type Limits struct {
	Rates
	ClosedPorts []uint16 `json:"closed_ports,omitempty"` // see guestnet.Limits
}

func (l *Limits) ofNetwork() guestnet.Limits {
	l = cmp.Or(l, &Limits{})
	return guestnet.Limits{SendSpeed: l.SendSpeed, ReceiveSpeed: l.ReceiveSpeed, Connections: l.Connections, ClosedPorts: l.ClosedPorts}
}

// The stream has lines of JSON. The Limiter begins with a hello, and reports after the first update.
type (
	hello struct {
		Run   string    `json:"run"`   // random; identifies the shim
		Since time.Time `json:"since"` // when the guest got limits; zero: it has none
	}
	update struct {
		Limits *Limits `json:"limits"`           // nil: the guest's owner is no stranger
		Shared bool    `json:"shared,omitempty"` // the Sharer needs report.Use
		Saved  uint64  `json:"saved,omitempty"`  // the report.Mark up to which the Limiter may forget flows
	}
	report struct {
		Flows   []guestnet.Flow `json:"flows,omitempty"`
		Dropped []span          `json:"dropped,omitempty"` // times of flows that the Limiter had no room for
		Mark    uint64          `json:"mark,omitempty"`
		More    bool            `json:"more,omitempty"` // further flows are waiting
		Use     Rates           `json:"use,omitzero"`
		Last    bool            `json:"last,omitempty"` // the shim ends
	}
	span struct {
		From time.Time `json:"from"`
		To   time.Time `json:"to"`
	}
)

const (
	flowsPerReport = 1024
	maxLine        = flowsPerReport * 256
	// heartbeat is the longest time between two reports of a limited guest.
	heartbeat = 30 * time.Second
	// shareInterval is how often use is measured, and limits follow it.
	shareInterval = time.Second
)

type lineReader struct{ *bufio.Scanner }

func newLineReader(r io.Reader) lineReader {
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxLine)
	return lineReader{lines}
}

func (r lineReader) next(into any) error {
	if !r.Scan() {
		return cmp.Or(r.Err(), io.EOF)
	}
	return json.Unmarshal(r.Bytes(), into)
}
