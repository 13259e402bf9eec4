package ledger

import (
	"cmp"
	"slices"
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/receipt"
)

// maxMetricReplicas bounds the number of series. Replicas that run come first.
const maxMetricReplicas = 500

type replicaMetric struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	worst receipt.Source // the worst source that measures it
	value func(replicaNow) float64
}

func newMetric(name, help string, kind prometheus.ValueType, worst receipt.Source, value func(replicaNow) float64) replicaMetric {
	return replicaMetric{prometheus.NewDesc("formd_replica_"+name, help, []string{"owner", "id", "name", "slot"}, nil), kind, worst, value}
}

const counter, gauge = prometheus.CounterValue, prometheus.GaugeValue

var (
	vmMetrics = []replicaMetric{
		newMetric("cpu_seconds_total", "CPU time of the replica's VM and its shim.", counter, receipt.Partial, func(r replicaNow) float64 {
			return float64(r.total.CPUMillis) / 1000
		}),
		newMetric("memory_bytes", "Memory of the host that the VM occupies.", gauge, receipt.Partial, func(r replicaNow) float64 {
			return float64(r.Load.MemoryBytes)
		}),
		newMetric("read_bytes_total", "Bytes that the guest has read from its disks.", counter, receipt.Measured, func(r replicaNow) float64 {
			return float64(r.total.ReadBytes)
		}),
		newMetric("written_bytes_total", "Bytes that the guest has written to its disks.", counter, receipt.Measured, func(r replicaNow) float64 {
			return float64(r.total.WrittenBytes)
		}),
		newMetric("received_bytes_total", "Bytes that the guest's network cards have received.", counter, receipt.Measured, func(r replicaNow) float64 {
			return float64(r.total.ReceivedBytes)
		}),
		newMetric("sent_bytes_total", "Bytes that the guest's network cards have sent.", counter, receipt.Measured, func(r replicaNow) float64 {
			return float64(r.total.SentBytes)
		}),
		newMetric("reserved_cpus", "The VM's vCPUs.", gauge, receipt.Fake, func(r replicaNow) float64 { return float64(r.ReservedCPUs) }),
		newMetric("reserved_memory_bytes", "The size of the VM's memory.", gauge, receipt.Fake, func(r replicaNow) float64 { return float64(r.ReservedMemory) }),
	}
	storageMetrics = []replicaMetric{
		newMetric("disk_bytes", "Space on the host that the replica's disk and volumes take.", gauge, receipt.Fake, func(r replicaNow) float64 {
			return float64(r.Load.DiskBytes)
		}),
		newMetric("standby_bytes", "Space that this node's copy takes, if the node is a standby of the replica.", gauge, receipt.Fake, func(r replicaNow) float64 {
			return float64(r.Load.StandbyBytes)
		}),
		newMetric("retained_bytes", "Space that the replica's checkpoints, set-aside disks and unused volumes take.",
			gauge, receipt.Fake, func(r replicaNow) float64 { return float64(r.Load.RetainedBytes) }),
	}
	omittedMetric = prometheus.NewDesc("formd_replicas_without_metrics", "Replicas on this node beyond the 500 that have metrics of their own.", nil, nil)
)

// Describe implements prometheus.Collector.
func (l *Ledger) Describe(ch chan<- *prometheus.Desc) {
	for _, m := range slices.Concat(vmMetrics, storageMetrics) {
		ch <- m.desc
	}
	ch <- omittedMetric
}

// Collect implements prometheus.Collector. It leaves out what was not measured.
func (l *Ledger) Collect(ch chan<- prometheus.Metric) {
	all := slices.Clone(*l.latest.Load())
	slices.SortStableFunc(all, func(x, y replicaNow) int { return cmp.Compare(x.State, y.State) }) // running, standby, stored
	shown := all[:min(len(all), maxMetricReplicas)]
	ch <- prometheus.MustNewConstMetric(omittedMetric, gauge, float64(len(all)-len(shown)))
	for _, r := range shown {
		metrics := storageMetrics
		if r.State == api.LoadRunning {
			metrics = slices.Concat(vmMetrics, storageMetrics)
		}
		for _, m := range metrics {
			if m.worst.Worse(receipt.Source(r.Source)) == m.worst {
				ch <- prometheus.MustNewConstMetric(m.desc, m.kind, m.value(r), r.Owner.String(), r.Instance, r.Name, strconv.Itoa(r.Slot))
			}
		}
	}
}
