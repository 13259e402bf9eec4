package api

import (
	"net/http"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// Kinds of path to a peer on the mesh: direct to the peer's own address, direct through a hole
// punched in a NAT, a stream to the peer's host, a stream through a relay, or no path.
const (
	PathDirect  = "direct"
	PathPunched = "punched"
	PathStream  = "stream"
	PathRelayed = "relayed"
	PathNone    = "none"
)

// Mesh is the answering node's mesh status.
type Mesh struct {
	Interface string     `json:"interface"`        // the host's interface; empty if there is none
	Reason    string     `json:"reason,omitempty"` // why the interface is missing or faulty
	Key       string     `json:"mesh_key"`         // WireGuard public key
	Address   string     `json:"address"`          // the IPv4 address that the node claims, or empty
	Address6  string     `json:"address6"`
	Port      int        `json:"port"`     // UDP, shared with QUIC
	Overlaps  []string   `json:"overlaps"` // mesh prefixes that the host routes elsewhere
	Guests    int        `json:"guests"`   // this node's guests that are on the mesh
	Peers     []MeshPeer `json:"peers"`    // of the host's interface
	Hosts     []MeshHost `json:"hosts"`    // hosts that the node or its guests recently exchanged datagrams with
}

// MeshPeer is a peer of the host's mesh interface.
type MeshPeer struct {
	Name      string     `json:"name"` // of a device; may be empty
	Kind      string     `json:"kind"` // node or device
	Node      stmt.Key   `json:"node,omitzero"`
	Owner     stmt.Key   `json:"owner,omitzero"` // of a device
	Key       string     `json:"mesh_key"`
	Address   string     `json:"address"` // IPv4; may be empty
	Address6  string     `json:"address6"`
	Path      string     `json:"path"`
	Endpoint  string     `json:"endpoint"`        // of the direct path; empty if there is none
	Latency   float64    `json:"latency_seconds"` // of the direct path; 0 if unknown
	Handshake *time.Time `json:"handshake"`       // the last one
	Received  int64      `json:"received_bytes"`
	Sent      int64      `json:"sent_bytes"`
}

// MeshHost describes the path of datagrams to a host or to an owner's device.
type MeshHost struct {
	Host     stmt.Key `json:"host"`
	Path     string   `json:"path"`
	Endpoint string   `json:"endpoint"`
	Latency  float64  `json:"latency_seconds"`
	Idle     float64  `json:"idle_seconds"` // since the last datagram
}

func (s *server) handleMesh(*http.Request) (any, error) {
	return s.Mesh(), nil
}
