package meshagent

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/meshpeers"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/wg"
)

// Identity identifies a device, its owner and its network.
type Identity struct {
	Network stmt.NetworkID
	stmt.Settings
	Owner  stmt.Key
	Device stmt.Key
}

// NodeReport is a node's report about an owner's mesh. It needs no trust: the statements are signed,
// and Name and Root must hash, with the network's settings, to the network ID.
type NodeReport struct {
	Name       string
	Root       stmt.Key
	Statements [][]byte
}

// Errors that keep a device off the mesh.
var (
	// ErrWrongRoot means that the node reported a root that does not match the network ID.
	ErrWrongRoot = errors.New("the peer reports a root key that does not match the network ID")
	// ErrUnlisted means that the owner does not list the device with its mesh key.
	ErrUnlisted = errors.New("the owner does not list this device")
)

// maxStatements limits a report: reach.MaxPeers instances, each with a full epoch of changes.
const maxStatements = 1 << 16

// Peer is a replica or a node that the device may connect to.
type Peer struct {
	meshpeers.Peer
	Endpoint string // as announced by its host; "": the node's endpoint
	// SSHHostKey is unchecked text from the replica's host. It is "" for a confidential instance,
	// whose host has no say in the matter.
	SSHHostKey string
}

// String returns a name for messages.
func (p Peer) String() string {
	if p.IsNode() {
		return "node " + p.Node.String()
	}
	return fmt.Sprintf("%s/%d", p.Name, p.Slot)
}

// VerifiedPeers contains the peers and names of an owner's mesh that signed statements prove.
type VerifiedPeers struct {
	Peers []Peer
	Book  *meshpeers.AddressBook

	permanent [][]byte
}

// WithPermanent adds the permanent statements of an earlier result to t. A node therefore cannot bring back
// a removed device or member by sending old statements.
func (t NodeReport) WithPermanent(r VerifiedPeers) NodeReport {
	t.Statements = slices.Concat(r.permanent, t.Statements)
	return t
}

// Verify returns the nodes and replicas that the statements prove to be the device's peers. It
// ignores invalid statements. If a node and a replica have the same key, the node wins, because the
// owner operates it. Verify is pure.
func Verify(id Identity, key wg.Key, space wg.Space, t NodeReport) (VerifiedPeers, error) {
	if id.NetworkID(t.Name, t.Root) != id.Network {
		return VerifiedPeers{}, ErrWrongRoot
	}
	if len(t.Statements) > maxStatements {
		return VerifiedPeers{}, fmt.Errorf("%d statements, the limit is %d", len(t.Statements), maxStatements)
	}
	s := crdt.NewState(id.Network, t.Root, crdt.NewModel())
	for _, raw := range t.Statements {
		_, _ = s.Apply(raw, time.Time{}) // ignore forged, stale and irrelevant statements
	}
	r, v := VerifiedPeers{permanent: s.Lasting()}, s.View()
	listed := func(d crdt.Device) bool { return d.Key == id.Device && wg.Key(d.MeshKey) == key }
	if !slices.ContainsFunc(v.Devices(id.Owner), listed) {
		return r, ErrUnlisted
	}
	r.Book = meshpeers.NewAddressBook(v, space)
	parties, taken := reach.NodesOf(v, id.Owner, id.Device), map[reach.Key]bool{}
	for _, p := range parties {
		taken[p.Key] = true
	}
	for _, p := range reach.OfDevice(v, id.Owner, id.Device) {
		if !taken[p.Key] && len(parties) < reach.MaxPeers {
			parties = append(parties, p)
		}
	}
	for _, p := range r.Book.Peers(parties) {
		if p.Address6.IsValid() {
			r.Peers = append(r.Peers, withClaim(v, p))
		}
	}
	return r, nil
}

// withClaim adds what the replica's host has announced.
func withClaim(v *crdt.View, p meshpeers.Peer) Peer {
	for _, c := range v.Claims(p.Instance) {
		if c.Node == p.Node && c.Slot == p.Slot {
			if spec, ok := v.Instance(p.Instance); !ok || spec.IsConfidential() {
				c.SSHHostKey = ""
			}
			return Peer{Peer: p, Endpoint: c.Endpoint, SSHHostKey: c.SSHHostKey}
		}
	}
	return Peer{Peer: p}
}

// Target selects a peer: a replica, a node if only Node is set, or the holder of an address.
type Target struct {
	Instance string     `json:"instance,omitempty"`
	Slot     int        `json:"slot"`
	Node     stmt.Key   `json:"node,omitzero"`    // zero: any node
	Address  netip.Addr `json:"address,omitzero"` // zero: any address
}

func findPeer(peers []Peer, t Target) (Peer, bool) {
	i := slices.IndexFunc(peers, func(p Peer) bool {
		switch {
		case t.Instance != "" && (p.Instance != t.Instance || p.Slot != t.Slot):
			return false
		case !t.Node.IsZero() && p.Node != t.Node:
			return false
		case t.Address.IsValid():
			return slices.Contains(p.Routed, t.Address) || !t.Node.IsZero() && (t.Address == p.Slot6 || t.Address == p.Slot4)
		}
		return t.Instance != "" || p.IsNode() && !t.Node.IsZero()
	})
	if i < 0 {
		return Peer{}, false
	}
	return peers[i], true
}
