// Package noderecord defines what a node publishes about itself, and how that is encoded. Package
// state merges the records, node_record.go in cmd/formd and in cmd/internal/node/replicas/reconcile fills this node's
// record, and cmd/internal/protocol/api/node.go shows records to users. Other packages know Node as
// crdt.Node. CONTRIBUTING.md has the steps to add a field.
package noderecord

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
)

// Node is the record in which a node describes itself. Only Key may write it, and the newest version
// counts. Records are compared by their encoded bodies, so a change of any field is published.
type Node struct {
	Key      stmt.Key
	Name     string   // DNS label that the node chose, not unique; "" = none
	Addrs    []string // full multiaddrs with /p2p/, the best first; MaxAddrs are published
	Total    Resources
	Labels   map[string]string
	Region   string
	Version  string
	Accel    string // kvm | tcg
	GPU      string // "model:n"; "" = none. formd offers no GPU
	Draining bool
	Restarts uint64   // formd leaves it 0
	Holds    []string // CIDs of the packs and bases stored completely; at most MaxHolds are published
	// Operator is the operator that the network's root key assigned to the node. The View fills it;
	// SetNode ignores it.
	Operator stmt.Key
	// Full means that the node's budget has no room for another claim. The View fills it.
	Full bool
	// Operators is the raw statement in which the node names the keys that may remove it (see
	// [stmt.OperatorsOf]). If it is nil, only the root key may.
	Operators []byte
	// Named are the keys in Operators. The View fills it; SetNode ignores it.
	Named []stmt.Key
	// MeshKey is the WireGuard public key of the node itself. Address4 is the IPv4 address that the
	// node claims on the mesh; another claimant may win it. Both are zero if unset.
	MeshKey  stmt.Key
	Address4 netip.Addr
	// Twin is the multiaddr of another host that runs with this node's key, or "?" if its address
	// is unknown. It is empty if no twin is known. Package state fills it, on the host that does
	// not yield to its twin.
	Twin string
	// Epoch (the boot epoch) and Seq are the version of the record. Package state fills them.
	Epoch, Seq uint64

	run RunInfo
}

// Resources are total or free capacity.
type Resources struct {
	CPUs   int    // virtual CPUs
	Memory uint64 // bytes
	Disk   uint64 // bytes
}

// Plus returns the sum of r and o.
func (r Resources) Plus(o Resources) Resources {
	return Resources{CPUs: r.CPUs + o.CPUs, Memory: r.Memory + o.Memory, Disk: r.Disk + o.Disk}
}

// Max returns the larger of r and o in each resource.
func (r Resources) Max(o Resources) Resources {
	return Resources{CPUs: max(r.CPUs, o.CPUs), Memory: max(r.Memory, o.Memory), Disk: max(r.Disk, o.Disk)}
}

// RunInfo is the part of a node record that describes the run that wrote it. A run is one boot
// of a host.
type RunInfo struct {
	Run   uint64 `cbor:"run,omitempty"`   // the run's ID; a stored record may lack it
	Over  uint64 `cbor:"over,omitempty"`  // the run whose record this one replaced; 0: none
	OverE uint64 `cbor:"overe,omitempty"` // the boot epoch of that record
	Since uint64 `cbor:"since,omitempty"` // the boot epoch in which the run began to claim slots; 0: not yet
	Twin  string `cbor:"twin,omitempty"`  // the twin's address; "?" if unknown
}

// RunOf returns the run that wrote a decoded record.
func RunOf(n *Node) RunInfo { return n.run }

// Version is the (epoch, seq) of a node's record or claim. The zero value precedes all of them.
type Version struct {
	_     struct{} `cbor:",toarray"`
	Epoch uint64
	Seq   uint64
}

// Limits of a node record.
const (
	// MaxHolds is how many of Node.Holds are published.
	MaxHolds = 96
	// MaxAddrs is how many of Node.Addrs are published.
	MaxAddrs = 16
	// maxNodeBody is the largest published body of a node record. It leaves room for the envelope.
	maxNodeBody = stmt.MaxStatement - 512
	ipv4Len     = 4
)

// nodeBody is the body of a node statement.
type nodeBody struct {
	Name     string            `cbor:"name,omitempty"`
	Addrs    []string          `cbor:"addrs,omitempty"`
	CPUs     int               `cbor:"cpus,omitempty"`
	Memory   uint64            `cbor:"mem,omitempty"`
	Disk     uint64            `cbor:"disk,omitempty"`
	Labels   map[string]string `cbor:"labels,omitempty"`
	Region   string            `cbor:"region,omitempty"`
	Version  string            `cbor:"version,omitempty"`
	Accel    string            `cbor:"accel,omitempty"`
	GPU      string            `cbor:"gpu,omitempty"`
	Draining bool              `cbor:"draining,omitempty"`
	Restarts uint64            `cbor:"restarts,omitempty"`
	Holds    []string          `cbor:"holds,omitempty"`
	Floor    Version           `cbor:"floor,omitzero"`
	By       []byte            `cbor:"by,omitempty"` // Node.Operators
	Mesh     stmt.Key          `cbor:"mesh,omitzero"`
	Mesh4    []byte            `cbor:"mesh4,omitempty"`
	RunInfo
}

// Encode encodes a node record. Nodes that receive it drop this node's claims with a version below
// floor. A node without a record is invisible to others, so Encode shrinks a record that is too
// large. It drops the last holds first, because they only speed up fetches, then the last
// addresses, then the longest labels.
func Encode(n Node, floor Version, run RunInfo) ([]byte, error) {
	b := nodeBody{
		Name: n.Name, Addrs: n.Addrs[:min(len(n.Addrs), MaxAddrs)], CPUs: n.Total.CPUs, Memory: n.Total.Memory, Disk: n.Total.Disk,
		Labels: maps.Clone(n.Labels), Region: n.Region, Version: n.Version, Accel: n.Accel, GPU: n.GPU,
		Draining: n.Draining, Restarts: n.Restarts, Holds: n.Holds[:min(len(n.Holds), MaxHolds)],
		Floor: floor, By: n.Operators, Mesh: n.MeshKey,
		RunInfo: run,
	}
	if n.Address4.Is4() {
		b.Mesh4 = n.Address4.AsSlice()
	}
	for {
		out, err := stmt.Marshal(b)
		if err != nil || len(out) <= maxNodeBody {
			return out, err
		}
		switch {
		case len(b.Holds) > 0:
			b.Holds = b.Holds[:len(b.Holds)-1]
		case len(b.Addrs) > 0:
			b.Addrs = b.Addrs[:len(b.Addrs)-1]
		case len(b.Labels) > 0:
			delete(b.Labels, longestLabel(b.Labels))
		default:
			return nil, fmt.Errorf("%w: node register of %d bytes", stmt.ErrTooLarge, len(out))
		}
	}
}

// Clone returns a copy that shares nothing that a caller may modify.
func Clone(n Node) Node {
	n.Addrs, n.Holds, n.Labels = slices.Clone(n.Addrs), slices.Clone(n.Holds), maps.Clone(n.Labels)
	return n
}

func longestLabel(labels map[string]string) string {
	return slices.MaxFunc(slices.Sorted(maps.Keys(labels)), func(a, b string) int {
		return cmp.Compare(len(a)+len(labels[a]), len(b)+len(labels[b]))
	})
}

// Decode returns the record in a node statement, and the version before which its claims are void.
func Decode(st *stmt.Statement) (n *Node, floor Version, err error) {
	var b nodeBody
	if err := stmt.Unmarshal(st.Body, &b); err != nil {
		return nil, Version{}, err
	}
	if b.CPUs < 0 || len(b.Holds) > MaxHolds || len(b.Mesh4) != 0 && len(b.Mesh4) != ipv4Len {
		return nil, Version{}, fmt.Errorf("%d CPUs, %d holds, an IPv4 address of %d bytes", b.CPUs, len(b.Holds), len(b.Mesh4))
	}
	n = &Node{
		Key: st.Author, Addrs: b.Addrs, Total: Resources{b.CPUs, b.Memory, b.Disk}, Labels: b.Labels,
		Region: b.Region, Version: b.Version, Accel: b.Accel, GPU: b.GPU, Draining: b.Draining,
		Restarts: b.Restarts, Holds: b.Holds, Operators: b.By, MeshKey: b.Mesh, Epoch: st.Epoch, Seq: st.Seq,
		Twin: b.Twin, run: b.RunInfo,
	}
	if stmt.IsLabel(b.Name) {
		n.Name = b.Name
	}
	n.Address4, _ = netip.AddrFromSlice(b.Mesh4)
	if len(b.By) > 0 {
		// An invalid operators statement names nobody; the record still counts.
		n.Named, _ = stmt.PeekOperators(b.By, st.Network, st.Author)
	}
	return n, b.Floor, nil
}
