package main

import (
	"context"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	planworld "github.com/formthefog/formation/crdt/place/plan/world"
)

// hostInfo implements api.Host.
type hostInfo struct {
	*formd
	webAddress, metricsAddress string // host:port, or off
	startWarnings              []string
}

func (h *hostInfo) listWarnings() []string {
	return slices.Concat(h.startWarnings, h.listEmulationWarnings())
}

func (d *formd) listEmulationWarnings() []string {
	accel, warning := d.vms.Accel()
	switch {
	case warning == "" || d.cfg.Witness:
		return nil
	case accel == "tcg" && (d.terms.Accept.Any || d.terms.Accept.Public):
		return []string{
			warning, "this node runs the apps of strangers, and QEMU promises no isolation without KVM; keep nothing else on this machine, or narrow --accept",
		}
	}
	return []string{warning}
}

// Doctor checks the node for common problems.
func (h *hostInfo) Doctor(ctx context.Context) []api.Check { return h.doctor.Check(ctx) }

// Self describes this node. Once the node record is published, the handler replaces Node with it.
func (h *hostInfo) Self(api.Caller) api.Self {
	record := h.record
	record.Addrs, record.Labels, record.Operators = h.node.Addrs(), nil, nil // the last two apply only once published
	node := api.NodeFromRecord(record, h.id.Network())
	node.Live, node.Self = "alive", true
	return api.Self{
		Node: node,
		Network: api.Network{
			Name: h.id.Name, ID: h.id.Network().String(), Short: h.id.Network().Short(), Root: h.id.Root, Open: h.id.IsOpenNetwork(),
			Public: h.state.View().Public(), AnyOwner: h.state.View().AnyOwner(), Prefix4: h.id.Full().Prefix4.String(), Zone: h.id.Full().Zone,
		},
		HasRoot: h.id.RootKey != nil, Accept: h.terms.Accept.String(), API: h.cfg.API, Web: h.webAddress,
		Metrics: h.metricsAddress, Gateway: h.gateway, DataDir: h.cfg.Data, Uptime: time.Since(h.started).Seconds(), Warnings: h.listWarnings(),
		Alone: h.doctor.DescribeAlone(),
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
			if k := h.admission.SessionOwner(p.ID); !k.IsZero() {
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
	if published, ok := h.state.View().Node(h.id.NodeKey()); ok {
		t = published.Total
	}
	free := planworld.World(h.rec.World()).Free(crdt.Node{Key: h.id.NodeKey(), Total: t})
	return api.Capacity{
		CPUs: t.CPUs, Memory: t.Memory, Disk: t.Disk, FreeCPUs: min(t.CPUs, free.CPUs), FreeMemory: free.Memory, FreeDisk: free.Disk,
	}
}
