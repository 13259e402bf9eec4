package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/formthefog/formation/cmd/internal/node/replicas/backuphost"
	"github.com/formthefog/formation/cmd/internal/node/replicas/guests"
	"github.com/formthefog/formation/cmd/internal/node/replicas/jobs/runner"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost"
)

// openJobs connects the scheduled jobs to the node's state, network and VMs.
func (d *formd) openJobs() (err error) {
	log := d.log.With("part", "jobs")
	d.jobs, err = runner.New(runner.Config{
		OpenValue: d.variables.OpenValue,
		Self:      d.id.NodeKey(), Dir: d.dataPath("jobs"), List: d.newJobLister(), Find: d.findJobInstance, Now: d.now, Logger: log,
		Dial: d.streams.Dialer(api.ProtoJobs),
		Exec: func(ctx context.Context, instance string, slot int, req guestwire.ExecRequest) (net.Conn, error) {
			c, err := d.vms.OpenExec(ctx, appspec.VMID(instance, slot), req)
			if errors.Is(err, vmhost.ErrNotRunning) || errors.Is(err, vmhost.ErrNotFound) {
				return nil, runner.ErrNoVM
			}
			return c, err
		},
		OnEvent: func(i runner.Instance, slot int, kind, text string) {
			d.recorder.Record(history.PastEvent{Kind: kind, Text: text, Instance: i.Spec.ID, Name: i.Spec.Name, Owner: i.Spec.Owner, Slot: slot})
		},
	})
	if err != nil {
		return fmt.Errorf("read the runs of jobs: %w", err)
	}
	d.streams.HandleNodes(api.ProtoJobs, func(ctx context.Context, from stmt.Key, c net.Conn) {
		if err := d.jobs.Serve(ctx, from, c); err != nil {
			log.Debug("cannot answer a request about jobs", "peer", from, "err", err)
		}
	})
	return nil
}

// newJobLister returns a function for the runner's loop, which calls it every second.
func (d *formd) newJobLister() func() (list []runner.Instance, known bool) {
	var seen *crdt.View
	var specs []appspec.Spec
	return func() ([]runner.Instance, bool) {
		if !d.rec.Deciding() {
			return nil, false
		}
		if v := d.state.View(); v != seen {
			seen, specs = v, d.listSpecsWithJobs(v)
		}
		return d.describeJobInstances(seen, specs...), true
	}
}

func (d *formd) listSpecsWithJobs(v *crdt.View) (specs []appspec.Spec) {
	for _, c := range v.ClaimsBy(d.id.NodeKey()) {
		if s, ok := v.Instance(c.Instance); ok && runner.HasJobs(&s) && !slices.ContainsFunc(specs, func(o appspec.Spec) bool { return o.ID == s.ID }) {
			specs = append(specs, s)
		}
	}
	return specs
}

func (d *formd) findJobInstance(id string) (runner.Instance, bool) {
	v := d.state.View()
	s, ok := v.Instance(id)
	if !ok || !runner.HasJobs(&s) {
		return runner.Instance{}, false
	}
	return d.describeJobInstances(v, s)[0], true
}

func (d *formd) describeJobInstances(v *crdt.View, specs ...appspec.Spec) (list []runner.Instance) {
	if len(specs) == 0 {
		return nil
	}
	world, vms := d.rec.WorldOf(v), d.vms.List()
	world.Ranks = nil // the cache belongs to the reconciler's loop
	for _, s := range specs {
		var slots []int
		for _, vm := range vms {
			if slot, ok := guests.SlotOf(vm.ID, s.ID); ok && (vm.ShimPID != 0 || vm.Next != nil) {
				slots = append(slots, slot)
			}
		}
		list = append(list, runner.Describe(world, s, slots))
	}
	return list
}

func (d *formd) openBackups() (err error) {
	d.backups, err = backuphost.New(backuphost.Config{
		Settings: d.cfg, Key: d.id.Key, State: d.state, Planner: d.rec, VMs: d.sharedVMs(), Secrets: d.secrets, Store: d.store,
		CheckPackUse: d.packAccess.CheckUse, Terms: d.terms, Record: d.recorder.Record, Logger: d.log.With("part", "backups"),
	})
	return err
}
