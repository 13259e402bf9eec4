package overview

import (
	"cmp"
	"maps"
	"slices"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
)

// MaxPaths limits Swarm.Paths.
const MaxPaths = 256

// Path is a way from the answering node to another node. No node knows the paths between other nodes.
type Path struct {
	From    stmt.Key `json:"from"`
	To      stmt.Key `json:"to"`
	Relayed bool     `json:"relayed"` // through a third node
	// Mesh is true for a path of the mesh's datagrams, and false if only the two nodes' own connection is known.
	Mesh    bool    `json:"mesh"`
	Latency float64 `json:"latency_seconds"` // 0 if unknown
}

// findPaths returns one path to each node that self is in touch with. The mesh's path comes first.
func findPaths(self stmt.Key, nodes []api.Node, mesh api.Mesh, peers []api.Peer) []Path {
	reachable := make(map[stmt.Key]bool, len(nodes))
	for _, n := range nodes {
		reachable[n.Key] = n.Key != self && n.Live != "dead"
	}
	known := map[stmt.Key]Path{}
	for _, p := range peers {
		if k, err := stmt.ParseKey(p.ID); err == nil && reachable[k] { // a client's ID need not be a key
			known[k] = Path{From: self, To: k, Relayed: !p.Direct, Latency: p.Latency}
		}
	}
	addMeshPath := func(to stmt.Key, kind string, latency float64) {
		if !reachable[to] || kind == api.PathNone || kind == "" {
			return
		}
		if kind == api.PathStream || kind == api.PathRelayed { // these use the nodes' connection
			latency = known[to].Latency
		}
		known[to] = Path{From: self, To: to, Relayed: kind == api.PathRelayed, Mesh: true, Latency: latency}
	}
	for _, p := range mesh.Peers {
		if p.Kind == "node" && p.Handshake != nil {
			addMeshPath(p.Node, p.Path, p.Latency)
		}
	}
	for _, h := range mesh.Hosts {
		addMeshPath(h.Host, h.Path, h.Latency)
	}
	rank := func(p Path) int { // a long list keeps the paths that tell most
		switch {
		case p.Relayed:
			return 0
		case p.Mesh:
			return 1
		}
		return 2
	}
	out := slices.AppendSeq([]Path{}, maps.Values(known))
	slices.SortFunc(out, func(a, b Path) int { return cmp.Or(cmp.Compare(rank(a), rank(b)), a.To.Compare(b.To)) })
	return out[:min(len(out), MaxPaths)]
}
