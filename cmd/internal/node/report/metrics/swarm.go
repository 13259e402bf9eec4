package metrics

import (
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/panics"
)

var swarmMetrics = map[string]metricHelp{
	"peers":                        {"Nodes that this node is connected to.", nil},
	"clients":                      {"Clients connected to this node.", nil},
	"nodes":                        {"Nodes of the swarm, by their state according to this node's probes.", []string{"live"}},
	"instances":                    {"Instances, by status.", []string{"status"}},
	"vms":                          {"VMs on this node, by phase.", []string{"phase"}},
	"vms_paused":                   {"VMs on this node that are paused because they have no lease.", nil},
	"leases_held":                  {"Leases that this node holds, for instances with PARTITION fence.", nil},
	"lease_requests_total":         {"Lease requests that this node has answered as a voter, including its own.", []string{"result"}},
	"lease_renewals_failed_total":  {"Lease renewals that a majority of the voters did not grant.", nil},
	"statements_held":              {"Signed statements that this node stores.", nil},
	"statements_pending":           {"Statements that are waiting for statements that they depend on.", nil},
	"statements_applied_total":     {"Statements merged into the state.", nil},
	"statements_refused_total":     {"Statements, messages and sessions from peers that this node refused.", []string{"reason"}},
	"equivocations_total":          {"Cases found in which one key signed two different statements for the same version.", []string{"kind"}},
	"peers_refused":                {"Peers that are blocked for repeated protocol violations.", nil},
	"peer_offences_total":          {"Protocol violations by peers.", []string{"reason"}},
	"streams_refused_total":        {"Streams from peers that exceeded a limit of this node.", nil},
	"admissions_refused_total":     {"Connections that this node did not admit.", []string{"reason"}},
	"requests_refused_total":       {"API requests and streams to guests that this node refused to peers.", []string{"reason"}},
	"panics_total":                 {"Panics in formd that each ended one request. The log has their stack traces.", []string{"in"}},
	"sync_sessions_total":          {"Anti-entropy sessions, by result.", []string{"result"}},
	"state_log_bytes":              {"Size of the state log.", nil},
	"network_received_bytes_total": {"Bytes received from peers.", nil},
	"network_sent_bytes_total":     {"Bytes sent to peers.", nil},
	"relay_circuits":               {"Connections between members that this node relays.", nil},
	"relay_bytes_total":            {"Bytes relayed for members. With pace=waited, the bytes exceeded a budget and were delayed.", []string{"pace"}},
	"relay_refused_total":          {"Relay reservations and circuits that this node refused.", []string{"reason"}},
	"mesh_peers":                   {"Peers of this host's own mesh interface.", nil},
	"mesh_hosts":                   {"Hosts and devices that recently exchanged mesh datagrams with this node, by path.", []string{"path"}},
	"mesh_received_bytes":          {"Bytes that this host's own mesh interface received from its current peers.", nil},
	"mesh_sent_bytes":              {"Bytes that this host's own mesh interface sent to its current peers.", nil},
}

// newSwarmCollector reads the metrics of the network, the state, the mesh and the VMs at each scrape.
func newSwarmCollector(cfg Config) *collector {
	return &collector{"formd_", swarmMetrics, func(gauge, count sender) {
		net := cfg.Node.Stats()
		gauge("peers", float64(net.Peers))
		gauge("clients", float64(net.Clients))
		gauge("peers_refused", float64(net.Refused))
		count("streams_refused_total", float64(net.StreamsRefused))
		sendEach(count, "peer_offences_total", net.Offences)
		sendEach(count, "admissions_refused_total", cfg.RefusedConnections())
		sendEach(count, "requests_refused_total", cfg.RefusedRequests())
		sendEach(count, "panics_total", panics.Counts())
		count("network_received_bytes_total", float64(net.Total.In))
		count("network_sent_bytes_total", float64(net.Total.Out))

		gauge("relay_circuits", float64(net.Relay.Circuits))
		count("relay_bytes_total", float64(net.Relay.Bytes-net.Relay.Waited), "at_once")
		count("relay_bytes_total", float64(net.Relay.Waited), "waited")
		sendEach(count, "relay_refused_total", net.Relay.Refused)

		sendEach(gauge, "mesh_hosts", cfg.Mesh.PathCounts())
		own := cfg.Mesh.Status()
		var received, sent int64
		for _, p := range own.Peers {
			received, sent = received+p.Received, sent+p.Sent
		}
		gauge("mesh_peers", float64(len(own.Peers)))
		gauge("mesh_received_bytes", float64(received))
		gauge("mesh_sent_bytes", float64(sent))

		s := cfg.State.Stats()
		gauge("statements_held", float64(s.Held))
		gauge("statements_pending", float64(s.Pending))
		count("statements_applied_total", float64(s.Applied))
		for reason, n := range s.RefusedBy {
			count("statements_refused_total", float64(n), reason.String())
		}
		for _, kind := range []stmt.Kind{stmt.KindNode, stmt.KindClaim, stmt.KindSpec} {
			count("equivocations_total", float64(s.Equivocations[kind]), string(kind))
		}
		count("sync_sessions_total", float64(s.Sessions), "ok")
		count("sync_sessions_total", float64(s.FailedSessions), "failed")
		gauge("state_log_bytes", float64(s.LogBytes))

		v := cfg.State.View()
		live := map[string]int{"alive": 0, "suspect": 0, "dead": 0, "unknown": 0}
		for _, n := range v.Nodes() {
			live[cfg.Placement.Live(n.Key)]++
		}
		sendEach(gauge, "nodes", live)
		status := map[string]int{api.StatusPending: 0, api.StatusSuccess: 0, api.StatusFailure: 0}
		for _, spec := range v.Instances() {
			word, _, _ := cfg.Placement.Status(v, spec)
			status[word]++
		}
		sendEach(gauge, "instances", status)
		phases := map[string]int{}
		for _, p := range []vmspec.Phase{vmspec.Launching, vmspec.Running, vmspec.Unhealthy, vmspec.Stopping, vmspec.Stopped, vmspec.Failed} {
			phases[string(p)] = 0
		}
		for _, vm := range cfg.VMs() {
			phases[string(vm.Phase)]++
		}
		sendEach(gauge, "vms", phases)
		l := cfg.Leases()
		gauge("vms_paused", float64(l.Paused))
		gauge("leases_held", float64(l.Held))
		count("lease_requests_total", float64(l.Granted), "granted")
		count("lease_requests_total", float64(l.Denied), "refused")
		count("lease_renewals_failed_total", float64(l.RenewalsFailed))
	}}
}
