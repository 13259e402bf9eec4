package guestwire

import (
	"fmt"
	"io"
	"net/netip"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// The guest sends and receives mesh datagrams on its network card, using addresses in MeshVirtual.
// The host maps those addresses to the real peers.
const (
	// MeshPort is the UDP port at which the guest's WireGuard listens.
	MeshPort = 51820
	// MeshMTU is small enough for paths with an unknown MTU.
	MeshMTU = 1280
	// LargeMeshMTU is for a peer whose Location is Large.
	LargeMeshMTU = 16000
	// MeshInterface is the name of the WireGuard interface in the guest.
	MeshInterface = "wg0"
	// MaxLocations limits the number of peer locations that a guest receives.
	MaxLocations = 1024
)

// MeshVirtual contains the peers' endpoints as a guest sees them. No real network uses this range
// (RFC 2544).
var MeshVirtual = netip.MustParsePrefix("198.18.0.0/15")

// MeshConfig is the guest's identity on the mesh, together with Config.Instance and Config.Slot.
// The guest keeps the first identity that it receives for the life of its disk. Only a live move
// changes Node.
type MeshConfig struct {
	Network string   `json:"network"` // the network's name
	Root    stmt.Key `json:"root"`    // zero: an open network
	Owner   stmt.Key `json:"owner"`
	Node    stmt.Key `json:"node"` // the node that runs the guest

	// Home and HomeAddress are those of the node's claim. With them, the guest has its addresses
	// before that claim arrives.
	Home        stmt.Key `json:"home,omitzero"`
	HomeAddress string   `json:"home_address,omitempty"`

	// Beside is true if the guest starts beside the replica's VM, which has the slot's addresses.
	Beside bool `json:"beside,omitempty"`

	stmt.Settings // the network's settings
}

// Location is the endpoint of a peer.
type Location struct {
	Key string         `json:"key"` // as Status.MeshKey
	At  netip.AddrPort `json:"at"`  // in MeshVirtual
	// Large is true if the whole path to the peer carries packets of LargeMeshMTU.
	Large bool `json:"large,omitempty"`
}

// Limits for one update message.
const (
	MaxNews      = 16 // statements
	maxNewsBytes = MaxNews * stmt.MaxStatement
	// MaxGone limits the removals in one message, and MaxAgain the requested resends.
	MaxGone  = 256
	MaxAgain = 256
)

// News is one message with signed statements, which the guest verifies without trusting its host.
// Messages form rounds. A round has either the full set of statements, or the additions and
// removals since the previous round on the same stream. Only claims in the current set count.
type News struct {
	Statements [][]byte `json:"statements,omitempty"`
	Gone       []Name   `json:"gone,omitempty"`  // removals, in an incremental round
	End        bool     `json:"end,omitempty"`   // ends the round
	Since      bool     `json:"since,omitempty"` // with End: the round was incremental
}

// MeshReport is the guest's answer to a round.
type MeshReport struct {
	Peers   int    `json:"peers"`
	Held    int    `json:"held"`              // number of stored statements
	Refused uint64 `json:"refused,omitempty"` // since the guest booted
	Problem string `json:"problem,omitempty"` // the latest refusal; bounded like Status.Reason
	// Sum is the hash of the set that the guest has received; zero requests the full set in each
	// round. Again lists the statements of that set that the guest has not stored.
	Sum   Name   `json:"sum,omitzero"`
	Again []Name `json:"again,omitempty"`
	All   bool   `json:"all,omitempty"` // Again would be too long, or the set is too large to track
}

// WriteNews writes one message.
func WriteNews(w io.Writer, n News) error { return WriteJSON(w, n) }

// ReadNews reads one message.
func ReadNews(r io.Reader) (News, error) {
	var n News
	if err := ReadJSON(r, &n); err != nil {
		return News{}, err
	}
	size := lists.Sum(n.Statements, func(raw []byte) int { return len(raw) })
	if len(n.Statements) > MaxNews || size > maxNewsBytes || len(n.Gone) > MaxGone || n.Since && !n.End {
		return News{}, fmt.Errorf("%w: mesh update with %d statements, %d bytes, %d removals", ErrFrame, len(n.Statements), size, len(n.Gone))
	}
	return n, nil
}

// WriteMeshReport writes one message.
func WriteMeshReport(w io.Writer, m MeshReport) error {
	m.Problem = ClipReason(m.Problem)
	return WriteJSON(w, m)
}

// ReadMeshReport reads one message from the untrusted guest, and enforces its limits.
func ReadMeshReport(r io.Reader) (MeshReport, error) {
	var m MeshReport
	if err := ReadJSON(r, &m); err != nil {
		return MeshReport{}, err
	}
	if len(m.Again) > MaxAgain {
		return MeshReport{}, fmt.Errorf("%w: the guest requests %d statements again", ErrFrame, len(m.Again))
	}
	m.Problem = ClipReason(m.Problem)
	return m, nil
}
