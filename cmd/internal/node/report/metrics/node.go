package metrics

import (
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/cmd/internal/node/report/doctor"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

var nodeMetrics = map[string]metricHelp{
	"build_info": {"Always 1. The label is the version of formd.", []string{"version"}},
	"synchronised": {
		"1 if the node has compared its state with its peers and makes decisions. 0 if it makes no decisions (its VMs keep running), or if it reaches no other node of its network.", nil,
	},
	"clock_offset_seconds": {
		"How far this host's clock is ahead of the clocks of most peers, to about a second. Negative if it is behind, and 0 without peers. Peers are asked when they connect and then every ten minutes.", nil,
	},
	"draining":             {"1 while this node hands its replicas over to other nodes.", nil},
	"state_log_writable":   {"0 while the node cannot write its state or its lease votes. It then acknowledges no changes, or grants no leases.", nil},
	"data_free_bytes":      {"Free bytes on the disk of the data directory.", nil},
	"cpus_offered":         {"CPU cores that this node offers to instances.", nil},
	"cpus_free":            {"Offered CPU cores that are still free.", nil},
	"memory_offered_bytes": {"Memory that this node offers to instances.", nil},
	"memory_free_bytes":    {"Offered memory that is still free.", nil},
	"disk_offered_bytes":   {"Disk space that this node offers to instances.", nil},
	"disk_free_bytes":      {"Offered disk space that is still free.", nil},
	"replicas_wanted":      {"Replicas that the owners of all instances have requested, as far as this node knows.", nil},
	"replicas_ready":       {"Requested replicas that are ready.", nil},
	"replicas_over_quota":  {"Requested replicas that are not ready because they exceed their owners' quotas.", nil},
	"copies":               {"Copies that standbys keep of the replicas of all instances, by state.", []string{"state"}},
	"copies_behind_bytes":  {"Data that those copies have yet to receive.", nil},
	"replicas_copied": {
		"Replicas with copies, by what the death of their holder would lose now: nothing, last-seconds, since (a copy is older) or everything.", []string{"loss"},
	},
	"replicas_missing_copies": {
		"Replicas that have fewer copies in step than their owners ask for and the network has nodes, or that wait for their owner's takeover.", nil,
	},
	"sites_unreachable":     {"Running instances that visitors cannot reach, because the ingress nodes of their names or ports do not answer.", nil},
	"takeovers_total":       {"Replicas that this node has taken over from nodes that failed or left.", nil},
	"vm_ends_total":         {"VMs that ended on this node, by cause. With cause=asked, the node decided to stop the VM.", []string{"cause"}},
	"history_dropped_total": {"Events that were dropped before they could be written to the disk.", nil},
}

// newNodeCollector reads the metrics that an operator's alerts are based on.
func newNodeCollector(cfg Config) *collector {
	return &collector{"formd_", nodeMetrics, func(gauge, count sender) {
		v := cfg.State.View()
		own, _ := v.Node(cfg.Self)
		gauge("build_info", 1, cfg.Version)
		gauge("synchronised", oneIf(cfg.IsSynchronised()))
		gauge("clock_offset_seconds", cfg.ClockOffset().Seconds())
		gauge("draining", oneIf(own.Draining))
		gauge("state_log_writable", oneIf(cfg.IsDiskWritable()))
		var fs unix.Statfs_t
		if err := unix.Statfs(cfg.Data, &fs); err == nil { // after an error the metric is absent
			gauge("data_free_bytes", float64(fs.Bavail)*float64(fs.Bsize))
		}

		c := cfg.Capacity()
		gauge("cpus_offered", float64(c.CPUs))
		gauge("cpus_free", float64(c.FreeCPUs))
		gauge("memory_offered_bytes", float64(c.Memory))
		gauge("memory_free_bytes", float64(c.FreeMemory))
		gauge("disk_offered_bytes", float64(c.Disk))
		gauge("disk_free_bytes", float64(c.FreeDisk))

		s := explain.CountReplicas(cfg.World(v))
		gauge("replicas_wanted", float64(s.Wanted))
		gauge("replicas_ready", float64(s.Ready))
		gauge("replicas_over_quota", float64(s.OverQuota))

		copies := doctor.CountCopies(cfg.World(v))
		sendEach(gauge, "copies", copies.ByState)
		sendEach(gauge, "replicas_copied", copies.ByLoss)
		gauge("copies_behind_bytes", float64(copies.BehindBytes))
		gauge("replicas_missing_copies", float64(len(copies.Short)))

		gauge("sites_unreachable", float64(countUnreachableSites(cfg, v)))

		takeovers, ends := cfg.Events()
		count("takeovers_total", float64(takeovers))
		sendEach(count, "vm_ends_total", ends)
		count("history_dropped_total", float64(cfg.DroppedEvents()))
	}}
}

func countUnreachableSites(cfg Config, v *crdt.View) int {
	w := cfg.World(v)
	return lists.Count(w.Instances, func(s appspec.Spec) bool {
		_, found := api.FindUnreachable(api.WithSilent(cfg.PublicURLs(v, s.ID), func(k stmt.Key) bool { _, dead := w.Dead[k]; return dead }))
		return found && s.Phase == appspec.PhaseRunning
	})
}

func twinMetric(s *statesync.Replica) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "formd_key_used_twice",
		Help: "1 if another host runs with this node's key. The host that keeps running reports 1 until 15 minutes after the last sign of the other. The host that stopped making decisions reports 1 until formd restarts.",
	}, func() float64 { return oneIf(s.Twin() != "") })
}
