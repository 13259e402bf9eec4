package main

import (
	"net/http"
	"net/http/pprof"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/fogvm/reconcile"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/p2p/panics"
)

// collector reads the metrics of the network, the state, the mesh and the VMs at each scrape.
type collector struct {
	node      *p2p.Node
	mesh      *mesh
	state     *crdt.Replica
	placement api.Placement
	guests    guestService
	leases    func() reconcile.LeaseStats
	refused   func() map[string]uint64 // refused connections, by reason
	requests  func() map[string]uint64 // refused requests, by reason
	metricDescs
}

func newCollector(node *p2p.Node, m *mesh, state *crdt.Replica, placement api.Placement, g guestService, leases func() reconcile.LeaseStats, refused, requests func() map[string]uint64) *collector {
	c := &collector{node: node, mesh: m, state: state, placement: placement, guests: g, leases: leases, refused: refused, requests: requests}
	c.metricDescs = newMetricDescs("formd_", map[string]metricHelp{
		"peers":                        {"Nodes that this node is connected to.", nil},
		"clients":                      {"Clients connected to this node.", nil},
		"nodes":                        {"Nodes of the swarm, by their state according to this node's probes.", []string{"live"}},
		"instances":                    {"Instances, by status.", []string{"status"}},
		"vms":                          {"VMs on this node, by phase.", []string{"phase"}},
		"vms_paused":                   {"VMs on this node that are paused because they have no lease.", nil},
		"leases_held":                  {"Leases of fenced instances that this node holds.", nil},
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
	})
	return c
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	gauge, count := c.sender(ch, prometheus.GaugeValue), c.sender(ch, prometheus.CounterValue)

	net := c.node.Stats()
	gauge("peers", float64(net.Peers))
	gauge("clients", float64(net.Clients))
	gauge("peers_refused", float64(net.Refused))
	count("streams_refused_total", float64(net.StreamsRefused))
	for what, n := range net.Offences {
		count("peer_offences_total", float64(n), what)
	}
	for reason, n := range c.refused() {
		count("admissions_refused_total", float64(n), reason)
	}
	for reason, n := range c.requests() {
		count("requests_refused_total", float64(n), reason)
	}
	for kind, n := range panics.Counts() {
		count("panics_total", float64(n), string(kind))
	}
	count("network_received_bytes_total", float64(net.Total.In))
	count("network_sent_bytes_total", float64(net.Total.Out))

	gauge("relay_circuits", float64(net.Relay.Circuits))
	count("relay_bytes_total", float64(net.Relay.Bytes-net.Relay.Waited), "at_once")
	count("relay_bytes_total", float64(net.Relay.Waited), "waited")
	for reason, n := range net.Relay.Refused {
		count("relay_refused_total", float64(n), reason)
	}

	for path, n := range c.mesh.pathCounts() {
		gauge("mesh_hosts", float64(n), path)
	}
	own := c.mesh.currentStatus()
	var received, sent int64
	for _, p := range own.Peers {
		received, sent = received+p.Received, sent+p.Sent
	}
	gauge("mesh_peers", float64(len(own.Peers)))
	gauge("mesh_received_bytes", float64(received))
	gauge("mesh_sent_bytes", float64(sent))

	s := c.state.Stats()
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

	v := c.state.View()
	live := map[string]int{"alive": 0, "suspect": 0, "dead": 0, "unknown": 0}
	for _, n := range v.Nodes() {
		live[c.placement.Live(n.Key)]++
	}
	for word, n := range live {
		gauge("nodes", float64(n), word)
	}
	status := map[string]int{api.StatusPending: 0, api.StatusSuccess: 0, api.StatusFailure: 0}
	for _, spec := range v.Instances() {
		word, _, _ := c.placement.Status(v, spec)
		status[word]++
	}
	for word, n := range status {
		gauge("instances", float64(n), word)
	}
	phases := map[string]int{}
	for _, p := range []fogvm.Phase{fogvm.Launching, fogvm.Running, fogvm.Unhealthy, fogvm.Stopping, fogvm.Stopped, fogvm.Failed} {
		phases[string(p)] = 0
	}
	for _, vm := range c.guests.vms.List() {
		phases[string(vm.Phase)]++
	}
	for phase, n := range phases {
		gauge("vms", float64(n), phase)
	}
	l := c.leases()
	gauge("vms_paused", float64(l.Paused))
	gauge("leases_held", float64(l.Held))
	count("lease_requests_total", float64(l.Granted), "granted")
	count("lease_requests_total", float64(l.Denied), "refused")
	count("lease_renewals_failed_total", float64(l.RenewalsFailed))
}

// newMetricsRegistry registers c and the Go runtime's collectors. Optional parts add their own.
func newMetricsRegistry(c *collector) *prometheus.Registry {
	r := prometheus.NewRegistry()
	r.MustRegister(c, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return r
}

// pprofHandler serves profiles. Only the unix socket can reach it.
func pprofHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	return mux
}

// metricDescs describes the metrics of one collector, by their names without the prefix.
type metricDescs map[string]*prometheus.Desc

type metricHelp struct {
	help   string
	labels []string
}

func newMetricDescs(prefix string, metrics map[string]metricHelp) metricDescs {
	descs := metricDescs{}
	for name, m := range metrics {
		descs[name] = prometheus.NewDesc(prefix+name, m.help, m.labels, nil)
	}
	return descs
}

// Describe implements prometheus.Collector.
func (d metricDescs) Describe(ch chan<- *prometheus.Desc) {
	for _, desc := range d {
		ch <- desc
	}
}

// sender returns a function that sends samples of type t to ch.
func (d metricDescs) sender(ch chan<- prometheus.Metric, t prometheus.ValueType) func(name string, v float64, labels ...string) {
	return func(name string, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d[name], t, v, labels...)
	}
}
