package main

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/reconcile/plan"
)

// nodeFigures are of what an operator is to be told when it goes wrong.
type nodeFigures struct {
	self         stmt.Key
	version      string
	data         string // the data directory
	state        *crdt.Replica
	writes       func() bool // whether the disk takes state and votes
	synchronised func() bool
	clockOffset  func() time.Duration
	capacity     func() api.Capacity
	world        func(*crdt.View) plan.World
	chronicle    *chronicle
	descs        map[string]*prometheus.Desc
}

// withDescs fills in what is measured.
func (n nodeFigures) withDescs() *nodeFigures {
	n.descs = map[string]*prometheus.Desc{}
	for name, d := range map[string]struct {
		help   string
		labels []string
	}{
		"build_info":            {"Always 1; the version of formd that runs.", []string{"version"}},
		"synchronised":          {"1 once the node has compared its state with its peers, and decides; 0: it decides nothing while machines run on, or it reaches no other node of its network.", nil},
		"clock_offset_seconds":  {"How far this machine's clock is ahead of those of most peers, to about a second; negative: behind; 0 without peers. Peers are asked when they connect, and then every ten minutes.", nil},
		"draining":              {"1 while this node hands its replicas over to others.", nil},
		"state_log_writable":    {"0 while the disk does not take the node's state or its votes on leases: it acknowledges nothing, or grants no lease.", nil},
		"data_free_bytes":       {"Bytes free on the disk of the data directory.", nil},
		"cpus_offered":          {"CPU cores that this node offers to instances.", nil},
		"cpus_free":             {"CPU cores that this node can still give.", nil},
		"memory_offered_bytes":  {"Memory that this node offers to instances.", nil},
		"memory_free_bytes":     {"Memory that this node can still give.", nil},
		"disk_offered_bytes":    {"Disk that this node offers to instances.", nil},
		"disk_free_bytes":       {"Disk that this node can still give.", nil},
		"replicas_wanted":       {"Replicas that the owners of all instances want, as this node knows.", nil},
		"replicas_ready":        {"Of the replicas wanted, those that serve.", nil},
		"replicas_over_quota":   {"Of the replicas wanted, those that do not serve because their owners' quotas do not allow them.", nil},
		"takeovers_total":       {"Replicas that this node has taken over from others that failed or left, since the start.", nil},
		"vm_ends_total":         {"Virtual machines that ended on this node since the start, by cause; asked: by a decision.", []string{"cause"}},
		"history_dropped_total": {"Events that were dropped before the disk took them, since the start.", nil},
	} {
		n.descs[name] = prometheus.NewDesc("formd_"+name, d.help, d.labels, nil)
	}
	return &n
}

// Describe implements prometheus.Collector.
func (n *nodeFigures) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range n.descs {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (n *nodeFigures) Collect(ch chan<- prometheus.Metric) {
	send := func(name string, t prometheus.ValueType, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(n.descs[name], t, v, labels...)
	}
	gauge := func(name string, v float64, labels ...string) { send(name, prometheus.GaugeValue, v, labels...) }
	yes := func(name string, is bool) {
		if is {
			gauge(name, 1)
		} else {
			gauge(name, 0)
		}
	}
	v := n.state.View()
	own, _ := v.Node(n.self)
	gauge("build_info", 1, n.version)
	yes("synchronised", n.synchronised())
	gauge("clock_offset_seconds", n.clockOffset().Seconds())
	yes("draining", own.Draining)
	yes("state_log_writable", n.writes())
	var fs unix.Statfs_t
	if err := unix.Statfs(n.data, &fs); err == nil { // else its absence tells
		gauge("data_free_bytes", float64(fs.Bavail)*float64(fs.Bsize))
	}

	c := n.capacity()
	gauge("cpus_offered", float64(c.CPUs))
	gauge("cpus_free", float64(c.FreeCPUs))
	gauge("memory_offered_bytes", float64(c.Memory))
	gauge("memory_free_bytes", float64(c.FreeMemory))
	gauge("disk_offered_bytes", float64(c.Disk))
	gauge("disk_free_bytes", float64(c.FreeDisk))

	s := n.world(v).Service()
	gauge("replicas_wanted", float64(s.Wanted))
	gauge("replicas_ready", float64(s.Ready))
	gauge("replicas_over_quota", float64(s.OverQuota))

	takeovers, ends := n.chronicle.counts()
	send("takeovers_total", prometheus.CounterValue, float64(takeovers))
	for cause, count := range ends {
		send("vm_ends_total", prometheus.CounterValue, float64(count), string(cause))
	}
	send("history_dropped_total", prometheus.CounterValue, float64(n.chronicle.past.Dropped()))
}
