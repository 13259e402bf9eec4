package main

import (
	"github.com/formthefog/formation/cmd/internal/node/self/diskwatch"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/attention"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/crdt/nodelabel"
)

// openDiskWatch makes a node with a sick disk drop out of the copies. With a broken one it also stops answering probes.
// The watch uses the other parts only once the node runs.
func (d *formd) openDiskWatch() {
	probe := d.sim.probeDisk
	if probe == nil {
		probe = diskwatch.NewProbe(d.cfg.Data, d.dataPath(config.VMFolder))
	}
	d.diskWatch = diskwatch.New(diskwatch.Config{
		Probe: probe, IsWritable: d.areLogsWritable, Logger: d.log,
		IsInUse: func() bool { return len(d.vms.List()) > 0 || len(d.copies.Statuses()) > 0 },
		OnChange: func(v diskwatch.Verdict) {
			d.copies.SetAbsent(v.Trouble != "")
			if v.Trouble == "" {
				d.disk.NoteRecovery()
			}
			d.rec.Kick()
		},
	})
}

// areLogsWritable reports whether the state and the lease votes can be written.
func (d *formd) areLogsWritable() bool {
	return !d.state.Lag().Behind && d.leases.VoteWriteError() == ""
}

func (d *formd) isDiskWritable() bool {
	return d.diskWatch.Verdict().Trouble == "" && d.areLogsWritable()
}

// changingLabels returns the labels of the node record that are not fixed at the start.
func (d *formd) changingLabels() map[string]string {
	labels := d.terms.Labels()
	if trouble := d.diskWatch.Verdict().Trouble; trouble != "" {
		labels[nodelabel.Disk] = string(trouble)
	}
	switch {
	case d.state.HasLostState():
		labels[api.StateLabel] = attention.StateAwaited
	case d.state.HasGaps():
		labels[api.StateLabel] = attention.StateLost
	}
	return labels
}
