// Package metrics serves a node's metrics to Prometheus. It reads its sources at each scrape, and keeps no state.
package metrics

import (
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/formthefog/formation/cmd/internal/node/replicas/jobs/runner"
	"github.com/formthefog/formation/cmd/internal/node/replicas/reconcile"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/wg/ingress"
)

// Config has the sources of the metrics.
type Config struct {
	Self      stmt.Key
	Version   string
	Data      string // the data directory
	Node      *p2p.Node
	State     *statesync.Replica
	Placement api.Placement
	Mesh      interface {
		Status() api.Mesh
		PathCounts() map[string]int
	}
	Usage prometheus.Collector // what owners use; only for the operator

	World          func(*crdt.View) world.World
	PublicURLs     func(v *crdt.View, id string) []api.PublicURL
	Capacity       func() api.Capacity
	VMs            func() []vmspec.Status
	Leases         func() reconcile.LeaseStats
	Backups        func(instance string) []api.BackupStatus
	Jobs           func() runner.Stats
	Events         func() (takeovers uint64, ends map[vmhost.Cause]uint64)
	DroppedEvents  func() uint64
	ClockOffset    func() time.Duration
	IsSynchronised func() bool
	IsDiskWritable func() bool // whether the state and lease votes can be written

	RefusedConnections, RefusedRequests func() map[string]uint64 // by reason
}

// Metrics are those of one node, and of the Go runtime.
type Metrics struct {
	registry *prometheus.Registry
	usage    prometheus.Collector
}

// New reads no source yet.
func New(c Config) *Metrics {
	r := prometheus.NewRegistry()
	r.MustRegister(newCollectors(c)...)
	r.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return &Metrics{r, c.Usage}
}

func newCollectors(c Config) []prometheus.Collector {
	return []prometheus.Collector{newSwarmCollector(c), newNodeCollector(c), twinMetric(c.State), newBackupCollector(c.Backups), newJobCollector(c.Jobs)}
}

// IngressStats returns the counters of an ingress, and those of its certificates or nil.
type IngressStats func() (ingress.Stats, *ingress.CertStats)

// AddIngress adds the metrics that only an ingress has.
func (m *Metrics) AddIngress(stats IngressStats) error {
	return m.registry.Register(newIngressCollector(stats))
}

// Handlers returns the metrics for the API, and those for the operator. Only the latter tell what
// owners use, so the API serves them only on the unix socket.
func (m *Metrics) Handlers() (forAPI, forOperator http.Handler) {
	replicas := prometheus.NewRegistry()
	replicas.MustRegister(m.usage)
	forAll := promhttp.HandlerFor(m.registry, promhttp.HandlerOpts{})
	forOperator = promhttp.HandlerFor(prometheus.Gatherers{m.registry, replicas}, promhttp.HandlerOpts{})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if api.CallerOf(r.Context()).Local {
			forOperator.ServeHTTP(w, r)
		} else {
			forAll.ServeHTTP(w, r)
		}
	}), forOperator
}

// A collector has a table of metrics, by their names without the prefix, and reads them at each scrape.
type collector struct {
	prefix  string
	metrics map[string]metricHelp
	read    func(gauge, count sender)
}

type metricHelp struct {
	help   string
	labels []string
}

// A sender sends one sample of a metric in the table.
type sender func(name string, v float64, labels ...string)

func (c *collector) describe(name string) *prometheus.Desc {
	return prometheus.NewDesc(c.prefix+name, c.metrics[name].help, c.metrics[name].labels, nil)
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for name := range c.metrics {
		ch <- c.describe(name)
	}
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	senderOf := func(t prometheus.ValueType) sender {
		return func(name string, v float64, labels ...string) {
			ch <- prometheus.MustNewConstMetric(c.describe(name), t, v, labels...)
		}
	}
	c.read(senderOf(prometheus.GaugeValue), senderOf(prometheus.CounterValue))
}

// sendEach sends the samples of a metric that has one label.
func sendEach[Label ~string, N int | int64 | uint64](send sender, name string, byLabel map[Label]N) {
	for label, n := range byLabel {
		send(name, float64(n), string(label))
	}
}

func oneIf(is bool) float64 {
	if is {
		return 1
	}
	return 0
}
