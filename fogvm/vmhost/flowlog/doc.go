// Package flowlog keeps the outgoing flows of guests, so that an operator can answer an abuse report.
// It stores times, addresses and ports, and no content.
//
// The summary of a flood is a Bloom filter. Rotating the log would let a flood push entries out, and sampling
// would let it hide one.
//
// Guarantees:
//   - An entry stays for Retention. Nothing deletes it earlier, so no guest can push entries out.
//   - The log grows by at most bytesPerMinute on average, or by about 300 bytes per minute and guest if
//     that is more. Guests share those bytes fairly.
//   - The flows of a guest that exceeds its share are stored as a summary. A summary matches every flow
//     in it, and some others. A flood thus makes its guest a suspect more often, never less.
//   - If flows may be missing, Find reports a gap, with the guest if that is known.
//
// Not guaranteed: the log believes what a guest's shim reports.
package flowlog

import (
	"net/netip"
	"time"
)

const (
	// Retention is how long the log keeps an entry, at least.
	Retention = 14 * 24 * time.Hour
	// Repeat is the longest time between two reports of an open flow.
	Repeat = 5 * time.Minute
	// ShortFlow is how long a flow may last without a report of its end. It includes the minute of
	// silence that ends a UDP flow.
	ShortFlow = 70 * time.Second
)

// Guest identifies the source of flows.
type Guest struct {
	VM    string `json:"vm,omitempty"`
	Name  string `json:"name,omitempty"` // of its instance
	Owner string `json:"owner,omitempty"`
}

// Flow is one report of a TCP connection or UDP flow, or of an attempt at one.
type Flow struct {
	UDP         bool
	From, To    netip.AddrPort // the host's socket, and the destination
	Start, Seen time.Time      // Seen is the time of the report
}

// NoSource is the From of an attempt that the host has refused. It matches only by its destination.
var NoSource = netip.AddrPortFrom(netip.IPv4Unspecified(), 0)

// Cause tells why flows may be missing.
type Cause string

// Causes of gaps.
const (
	NotKept     Cause = "not-kept"    // before the log began, or more than Retention ago
	Overflow    Cause = "overflow"    // the guest's shim had no room for the flows while formd did not read them
	Interrupted Cause = "interrupted" // the shim or the host ended before the flows were saved
	OlderShim   Cause = "older-shim"  // only in stored logs: the guest's shim reported no flows
	Damaged     Cause = "damaged"     // a part of the log is unreadable
)

// Gap is a time for which flows may be missing. A zero Guest means any guest.
type Gap struct {
	Guest    Guest
	From, To time.Time
	Cause    Cause
}
