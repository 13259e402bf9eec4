package main

import (
	"net/http"
	"net/http/pprof"

	"github.com/formthefog/formation/cmd/internal/node/report/doctor"
	"github.com/formthefog/formation/cmd/internal/node/report/metrics"
	"github.com/formthefog/formation/cmd/internal/node/report/usage/ledger"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/siteurls"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/boottime"
)

func (d *formd) openDoctor(host *hostInfo) {
	d.doctor = doctor.New(doctor.Config{
		Settings: d.cfg, Identity: d.id, Ticket: d.published, State: d.state, Membership: d.membership, Node: d.node, Prober: d.prober, Planner: d.rec,
		Warnings: host.listWarnings, VoteWriteError: d.leases.VoteWriteError,
		ConfidentialCheck: d.keys.Check, MeshCheck: d.mesh.Check,
		NameChecks: func() []api.Check {
			if d.sites == nil {
				return d.mesh.NameChecks()
			}
			return append(d.mesh.NameChecks(), d.sites.Checks()...)
		},
		OnClockSkew: d.recorder.RecordClockSkew, Started: d.started, Now: d.now, Logger: d.log,
	})
}

func (d *formd) openMetrics(host *hostInfo, place *placement) {
	d.metrics = metrics.New(metrics.Config{
		Self: d.id.NodeKey(), Version: versionText(), Data: d.cfg.Data, Node: d.node, State: d.state, Placement: place, Mesh: d.mesh, Usage: d.usage,
		World: place.worldOf, Capacity: host.Capacity, VMs: d.vms.List, Leases: d.leases.Stats, Backups: d.backups.Statuses, Jobs: d.jobs.Stats,
		Events: d.recorder.Counts, DroppedEvents: d.history.Dropped, ClockOffset: d.doctor.ClockOffset,
		IsSynchronised: d.isSynchronised, IsDiskWritable: d.isDiskWritable, PublicURLs: siteurls.Cache(d.id.Full().Zone),
		RefusedConnections: d.admission.RefusalCounts, RefusedRequests: d.streams.Refusals.Counts,
	})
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

func (d *formd) openUsage() error {
	boot, err := boottime.ID()
	d.usage = ledger.New(ledger.Config{
		Path: d.dataPath("usage.db"), Key: d.id.Key, Network: d.id.Network(), Host: d.vms,
		Describe: func(instance string) (string, stmt.Key) {
			spec, _ := d.state.View().Instance(instance)
			return spec.Name, spec.Owner
		},
		Now: d.now, Uptime: boottime.Now, Boot: boot, Logger: d.log.With("part", "usage"),
	})
	return err
}
