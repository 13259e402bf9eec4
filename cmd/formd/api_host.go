package main

import (
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/reconcile"
	"github.com/formthefog/formation/internal/node/config"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/p2p"
)

// hostInfo implements api.Host.
type hostInfo struct {
	cfg            config.Config
	id             *identity
	accept         *acceptance
	node           *p2p.Node
	mesh           *mesh
	rec            *reconcile.Reconciler
	prober         *reconcile.Prober
	state          *crdt.Replica
	membership     *ownMembership
	published      *publishedTicket
	owner          func(peer.ID) stmt.Key
	record         crdt.Node // the node record, without the fields that change at run time
	warnings       []string
	web            string
	metrics        string
	gateway        func() string
	teeCheck       func() api.Check
	started        time.Time
	now            func() time.Time    // the host's wall clock
	sites          func() *publicSites // returns nil unless this node is an ingress
	voteWriteError func() string       // why lease votes cannot be written; empty if they can
}

// Self describes this node. Once the node record is published, the handler replaces Node with it.
func (h *hostInfo) Self(api.Caller) api.Self {
	record := h.record
	record.Addrs, record.Labels, record.Operators = h.node.Addrs(), nil, nil // the last two apply only once published
	node := api.NodeFromRecord(record, h.id.networkID())
	node.Live, node.Self = "alive", true
	return api.Self{
		Node: node,
		Network: api.Network{
			Name: h.id.Name, ID: h.id.networkID().String(), Short: h.id.networkID().Short(), Root: h.id.Root, Open: h.id.isOpenNetwork(),
			Public: h.state.View().Public(), AnyOwner: h.state.View().AnyOwner(), Prefix4: h.id.Full().Prefix4.String(), Zone: h.id.Full().Zone,
		},
		HasRoot: h.id.RootKey != nil, Accept: h.accept.policy.String(), API: h.cfg.API, Web: h.web,
		Metrics: h.metrics, Gateway: h.gateway(), DataDir: h.cfg.Data, Uptime: time.Since(h.started).Seconds(), Warnings: h.warnings,
		Alone: connectivityOf(h.membership, h.node).describeAlone(),
	}
}

// Peers lists the open connections.
func (h *hostInfo) Peers() []api.Peer {
	out := []api.Peer{}
	for _, p := range h.node.PeerInfo() {
		w := api.Peer{
			ID: p.ID.String(), Addrs: p.Addrs, Latency: p.Latency.Seconds(), Direct: p.Direct,
			Transport: p.Transport, Role: "node",
		}
		if p.Client {
			w.Role = "client"
			if k := h.owner(p.ID); !k.IsZero() {
				w.Owner = k.String()
			}
		}
		out = append(out, w)
	}
	return out
}

// Capacity returns what this node offers and how much of it is free.
func (h *hostInfo) Capacity() api.Capacity {
	t := h.record.Total
	if published, ok := h.state.View().Node(h.id.nodeKey()); ok {
		t = published.Total
	}
	free := plan.World(h.rec.World()).Free(crdt.Node{Key: h.id.nodeKey(), Total: t})
	return api.Capacity{
		CPUs: t.CPUs, Memory: t.Memory, Disk: t.Disk, FreeCPUs: min(t.CPUs, free.CPUs), FreeMemory: free.Memory, FreeDisk: free.Disk,
	}
}
