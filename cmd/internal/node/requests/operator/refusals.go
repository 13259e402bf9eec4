package operator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/replicas/reconcile"
	"github.com/formthefog/formation/cmd/internal/node/report/events"
	"github.com/formthefog/formation/cmd/internal/node/self/refusals"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
)

// Kinds of events about the operator's refusals.
const (
	kindRefused    = "refused"
	kindNotRefused = "not-refused"
)

// List implements api.Refusals.
func (o *Service) List() []api.Refusal {
	return lists.OrEmpty(lists.Map(o.cfg.Refusals.Entries(), convertRefusal))
}

func convertRefusal(e refusals.Entry) api.Refusal {
	return api.Refusal{Owner: e.Owner, Instance: e.Instance, Name: e.Name, Reason: e.Reason, Since: e.Since}
}

// Refuse implements api.Refusals.
func (o *Service) Refuse(ctx context.Context, r api.RefuseRequest) (done api.Refused, err error) {
	if r.Undo {
		return o.undo(r)
	}
	e := refusals.Entry{Owner: r.Owner, Instance: r.Instance, Reason: r.Reason, Since: o.cfg.Now().UTC().Truncate(time.Second)}
	spec, exists := o.cfg.State.View().Instance(r.Instance)
	for _, vm := range o.cfg.VMs() { // the VM of a deleted instance may still shut down
		if replica := o.replicaOf(vm); !exists && replica.Instance == r.Instance {
			spec, exists = appspec.Spec{Owner: replica.Owner, Name: replica.Name}, true
		}
	}
	switch err := config.CheckLine(r.Reason, nodelabel.MaxRefusalReason); {
	case err != nil:
		return done, api.Problemf(api.ExitUsage, "the reason %v", err)
	case r.Owner.IsZero():
		return done, api.Problemf(api.ExitUsage, "the request names no owner")
	case r.Instance != "" && (!exists || spec.Owner != r.Owner):
		return done, api.Problemf(api.ExitNotFound, "%s has no instance %.60q", r.Owner, r.Instance)
	}
	e.Name = spec.Name
	if err := o.cfg.Refusals.Add(e); errors.Is(err, refusals.ErrFull) {
		return done, api.Problemf(api.ExitFailed, "%v", err).
			WithHint("undo some with form node refuse --undo, or list the owners that you accept in formd's setting accept")
	} else if err != nil {
		return done, err
	}
	o.recordRefusal(e, false)
	done.Refusal = convertRefusal(e)
	done.Stopped, err = o.evict(context.WithoutCancel(ctx), e.Refusal)
	return done, err
}

func (o *Service) replicaOf(vm vmspec.Status) reconcile.Replica {
	replica := o.cfg.Reconciler.ReplicaOf(vm.ID)
	if owner, err := stmt.ParseKey(vm.OwnerKey); err == nil && replica.Owner.IsZero() {
		replica.Owner, replica.Name = owner, vm.Hostname
	}
	return replica
}

func (o *Service) undo(r api.RefuseRequest) (done api.Refused, err error) {
	list := o.cfg.Refusals
	at := slices.IndexFunc(list.Entries(), func(e refusals.Entry) bool { return e.Owner == r.Owner && e.Instance == r.Instance })
	if _, wholeOwner := list.Refuses(r.Owner, ""); wholeOwner && r.Instance != "" {
		return done, api.Problemf(api.ExitFailed, "this node refuses all instances of that owner").
			WithHint("to undo that first: form node refuse --undo " + r.Owner.String())
	} else if at < 0 {
		return done, api.Problemf(api.ExitNotFound, "this node has no such refusal").WithHint("to list them: form node refuse")
	}
	e := list.Entries()[at]
	if err := list.Remove(r.Owner, r.Instance); err != nil {
		return done, err
	}
	o.cfg.Reconciler.Kick()
	o.recordRefusal(e, true)
	return api.Refused{Refusal: convertRefusal(e), Undone: true, Stopped: []string{}}, nil
}

// recordRefusal records an event for each instance that a refusal concerns, so that its owner finds it.
func (o *Service) recordRefusal(r refusals.Entry, undone bool) {
	o.cfg.Logger.Info("the operator has changed a refusal", "owner", r.Owner, "instance", r.Instance, "reason", r.Reason, "undone", undone)
	specs := slices.DeleteFunc(slices.Clone(o.cfg.State.View().InstancesOf(r.Owner)), func(spec appspec.Spec) bool { return !r.Covers(&spec) })
	for _, spec := range specs[:min(len(specs), events.MaxSpecEvents)] {
		e := history.PastEvent{Kind: kindRefused, Instance: spec.ID, Name: spec.Name, Owner: spec.Owner, Slot: events.WholeInstance, Text: "refuses " + spec.Name}
		if undone {
			e.Kind, e.Text = kindNotRefused, "no longer refuses "+spec.Name
		} else if r.Reason != "" {
			e.Text += ": " + r.Reason
		}
		o.cfg.Events.Record(e)
	}
}

const (
	evictionLimit = 20 * time.Second
	evictionPause = 50 * time.Millisecond
)

// evict waits until the reconciler has stopped the VMs that r covers, and returns their replicas' names.
func (o *Service) evict(ctx context.Context, r nodelabel.Refusal) (stopped []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, evictionLimit)
	defer cancel()
	stopped = []string{}
	running := func() (ids []string) {
		for _, vm := range o.cfg.VMs() {
			replica := o.replicaOf(vm)
			if !r.Covers(&appspec.Spec{ID: replica.Instance, Owner: replica.Owner}) || !reconcile.IsActive(&vm) {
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
	for o.cfg.Reconciler.Kick(); len(left) > 0; left = running() {
		if !wakeup.Sleep(ctx, evictionPause) {
			return nil, api.Problemf(api.ExitFailed, "the refusal is saved, but %d of its VMs still run after %s", len(left), evictionLimit).
				WithHint("a node stops VMs only when it has synchronised; to see whether it has: form doctor")
		}
	}
	return stopped, nil
}
