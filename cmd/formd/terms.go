package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/fogvm/reconcile"
	"github.com/formthefog/formation/internal/node/config"
	"github.com/formthefog/formation/internal/node/refusals"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/history"
	"github.com/formthefog/formation/internal/wakeup"
)

// Kinds of events about the operator's refusals.
const (
	kindRefused    = "refused"
	kindNotRefused = "not-refused"
)

// termsLabels returns the labels that publish the operator's limits, refusals and contact.
func (d *formd) termsLabels() map[string]string {
	perOwner, _ := config.ParseShare(d.cfg.MaxPerOwner) // Validate has checked it
	v := d.state.View()
	return plan.Terms{
		Reserve:  crdt.Resources{CPUs: d.cfg.ReserveCPUs, Memory: uint64(d.cfg.ReserveMemory), Disk: uint64(d.cfg.ReserveDisk)},
		PerOwner: perOwner, Operators: d.accept.currentOperators(), Contact: d.cfg.Contact,
		Refusals: d.accept.refusals.ToPublish(func(r plan.Refusal) bool {
			return slices.ContainsFunc(v.InstancesOf(r.Owner), func(s crdt.Spec) bool { return r.Covers(&s) })
		}),
	}.Labels()
}

// refusalService implements api.Refusals.
type refusalService struct {
	*formd
}

// List implements api.Refusals.
func (s refusalService) List() []api.Refusal {
	out := []api.Refusal{}
	for _, e := range s.accept.refusals.Entries() {
		out = append(out, convertRefusal(e))
	}
	return out
}

func convertRefusal(e refusals.Entry) api.Refusal {
	return api.Refusal{Owner: e.Owner, Instance: e.Instance, Name: e.Name, Reason: e.Reason, Since: e.Since}
}

// Refuse implements api.Refusals.
func (s refusalService) Refuse(ctx context.Context, r api.RefuseRequest) (done api.Refused, err error) {
	if r.Undo {
		return s.undo(r)
	}
	e := refusals.Entry{Refusal: plan.Refusal{Owner: r.Owner, Instance: r.Instance, Reason: r.Reason}, Since: s.now().UTC().Truncate(time.Second)}
	spec, exists := s.state.View().Instance(r.Instance)
	for _, vm := range s.vms.List() { // the VM of a deleted instance may still shut down
		if replica := s.replicaOf(vm); !exists && replica.Instance == r.Instance {
			spec, exists = crdt.Spec{Owner: replica.Owner, Name: replica.Name}, true
		}
	}
	switch err := config.CheckLine(r.Reason, plan.MaxRefusalReason); {
	case err != nil:
		return done, api.Problemf(api.ExitUsage, "the reason %v", err)
	case r.Owner.IsZero():
		return done, api.Problemf(api.ExitUsage, "the request names no owner")
	case r.Instance != "" && (!exists || spec.Owner != r.Owner):
		return done, api.Problemf(api.ExitNotFound, "%s has no instance %.60q", r.Owner, r.Instance)
	}
	e.Name = spec.Name
	if err := s.accept.refusals.Add(e); errors.Is(err, refusals.ErrFull) {
		return done, api.Problemf(api.ExitFailed, "%v", err).WithHint("undo some with form node refuse --undo, or list the owners that you accept in formd's setting accept")
	} else if err != nil {
		return done, err
	}
	s.recordRefusal(e, false)
	done.Refusal = convertRefusal(e)
	done.Stopped, err = s.evict(context.WithoutCancel(ctx), e.Refusal)
	return done, err
}

func (s refusalService) replicaOf(vm fogvm.Status) reconcile.Replica {
	replica := s.rec.ReplicaOf(vm.ID)
	if owner, err := stmt.ParseKey(vm.OwnerKey); err == nil && replica.Owner.IsZero() {
		replica.Owner, replica.Name = owner, vm.Hostname
	}
	return replica
}

func (s refusalService) undo(r api.RefuseRequest) (done api.Refused, err error) {
	list := s.accept.refusals
	at := slices.IndexFunc(list.Entries(), func(e refusals.Entry) bool { return e.Owner == r.Owner && e.Instance == r.Instance })
	if _, wholeOwner := list.Refuses(r.Owner, ""); wholeOwner && r.Instance != "" {
		return done, api.Problemf(api.ExitFailed, "this node refuses all instances of that owner").WithHint("to undo that first: form node refuse --undo " + r.Owner.String())
	} else if at < 0 {
		return done, api.Problemf(api.ExitNotFound, "this node has no such refusal").WithHint("to list them: form node refuse")
	}
	e := list.Entries()[at]
	if err := list.Remove(r.Owner, r.Instance); err != nil {
		return done, err
	}
	s.rec.Kick()
	s.recordRefusal(e, true)
	return api.Refused{Refusal: convertRefusal(e), Undone: true, Stopped: []string{}}, nil
}

// recordRefusal records an event for each instance that a refusal concerns, so that its owner finds it.
func (s refusalService) recordRefusal(r refusals.Entry, undone bool) {
	s.log.Info("the operator has changed a refusal", "owner", r.Owner, "instance", r.Instance, "reason", r.Reason, "undone", undone)
	specs := slices.DeleteFunc(slices.Clone(s.state.View().InstancesOf(r.Owner)), func(spec crdt.Spec) bool { return !r.Covers(&spec) })
	for _, spec := range specs[:min(len(specs), maxSpecEvents)] {
		e := history.PastEvent{Kind: kindRefused, Instance: spec.ID, Name: spec.Name, Owner: spec.Owner, Slot: wholeInstance, Text: "refuses " + spec.Name}
		if undone {
			e.Kind, e.Text = kindNotRefused, "no longer refuses "+spec.Name
		} else if r.Reason != "" {
			e.Text += ": " + r.Reason
		}
		s.recorder.record(e)
	}
}

const (
	evictionLimit = 20 * time.Second
	evictionPause = 50 * time.Millisecond
)

// evict waits until the reconciler has stopped the VMs that r covers, and returns their replicas' names.
func (s refusalService) evict(ctx context.Context, r plan.Refusal) (stopped []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, evictionLimit)
	defer cancel()
	stopped = []string{}
	running := func() (ids []string) {
		for _, vm := range s.vms.List() {
			replica := s.replicaOf(vm)
			if !r.Covers(&crdt.Spec{ID: replica.Instance, Owner: replica.Owner}) || !reconcile.IsActive(&vm) {
				continue
			}
			ids = append(ids, vm.ID)
			if name := fmt.Sprintf("%s/%d", replica.Name, replica.Slot); !slices.Contains(stopped, name) {
				stopped = append(stopped, name)
			}
		}
		return ids
	}
	left := running()
	for s.rec.Kick(); len(left) > 0; left = running() {
		if !wakeup.Sleep(ctx, evictionPause) {
			return nil, api.Problemf(api.ExitFailed, "the refusal is saved, but %d of its VMs still run after %s", len(left), evictionLimit).
				WithHint("a node stops VMs only when it has synchronised; to see whether it has: form doctor")
		}
	}
	return stopped, nil
}
