package restore

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
)

// A deleted instance returns with all its replicas. Its first spec names the volumes and the node of each, so that
// none starts empty, and a repeated command finds the rest.

// findReplicas gives the plan the volumes of a deleted instance, and returns the number of replicas that return.
func (p *Plan) findReplicas(ctx context.Context, c *client.Client, h client.Ref, records []crdt.Record) (replicas int, err error) {
	named, err := findDeleted(ctx, c, h, records, p.target.AcceptLoss)
	if err != nil {
		return 0, err
	}
	*p.deleted, replicas = named[0], 1
	switch at := slices.IndexFunc(records, func(r crdt.Record) bool { return r.Spec.ID == p.deleted.instanceID() }); {
	case at < 0 || h.Slot >= 0 || records[at].Spec.Replicas <= max(p.deleted.Slot, 1) || p.deleted.Slot < 0:
	case records[at].Spec.Partition == appspec.PartitionFence: // only one replica runs
		replicas = records[at].Spec.Replicas
	default:
		p.Slot, replicas = p.deleted.Slot, records[at].Spec.Replicas
		if err := p.findFurther(ctx, c, h, records[at]); err != nil {
			return 0, err
		}
	}
	for _, other := range named[1:] {
		if !slices.ContainsFunc(p.further, func(v deletedVolumes) bool { return v.ID == other.ID }) {
			progress.Warn(ctx, client.KindRestore, "%s also left other data\nhint: %s", h.Name, other.offer())
		}
	}
	return replicas, nil
}

// findFurther finds the volumes of the replicas after p.Slot. A replica may have none, as when no node had room for it.
func (p *Plan) findFurther(ctx context.Context, c *client.Client, h client.Ref, r crdt.Record) error {
	step := progress.Start(ctx, client.KindRestore, "looking for the data of the other replicas of "+h.Name)
	defer step.Done()
	var silent []string
	var missing []int
	err := c.Watch(ctx, "", func(w *client.Waiting) (done bool, err error) {
		var all []deletedVolumes
		if all, silent, err = surveyDeleted(ctx, c); err != nil {
			return false, err
		}
		w.CheckAgainAt(time.Now().Add(checkpoints.ConfirmPause))
		best := keepBestCopies(all)
		p.further, missing = nil, nil
		for slot := p.Slot + 1; slot < r.Spec.Replicas; slot++ {
			if at := slices.IndexFunc(best, func(v deletedVolumes) bool { return v.ID == appspec.VMID(r.Spec.ID, slot) && v.Slot == slot }); at >= 0 {
				p.further = append(p.further, best[at])
			} else {
				missing = append(missing, slot)
			}
		}
		if len(missing) == 0 && !slices.ContainsFunc(p.further, func(v deletedVolumes) bool { return v.mayBeOlder }) {
			return true, nil
		}
		stops, err := isShuttingDown(ctx, c, client.Ref{Name: r.Spec.ID, Slot: -1}, all)
		return !stops && w.Passed(w.Begun, client.PropagationGrace) || w.Passed(w.Begun, shutdownWait), err
	})
	if err != nil {
		return err
	}
	if len(missing) > 0 && len(silent) > 0 && !p.target.AcceptLoss {
		return usererr.Errorf(api.ExitUnreachable, "the data of %s/%d may be on a node that does not answer: %s",
			h.Name, missing[0], strings.Join(silent[:min(len(silent), 10)], ", ")).
			Hint("start that node, and try again").Hint("to restore the other replicas: {form restore --deleted %s --accept-loss}", cmp.Or(h.Text, h.Name))
	}
	for n, v := range p.further {
		if err := acceptOlderCopy(ctx, c, h, v, silent, p.target.AcceptLoss); err != nil {
			return err
		}
		if slices.ContainsFunc(p.listDeleted()[:n+1], func(o deletedVolumes) bool { return o.node == v.node }) {
			return usererr.Errorf(api.ExitFailed, "%s has the data of two replicas of %s, and can run only one; nothing was restored", c.NodeName(ctx, v.node), h.Name).
				Hint("restore each as an instance of its own, first: {form restore --deleted %s/%d}", r.Spec.ID, p.Slot).Hint("%s", v.offer())
		}
	}
	return nil
}

func (p *Plan) listDeleted() []deletedVolumes {
	return append([]deletedVolumes{*p.deleted}, p.further...)
}

// pinReplicas keeps each replica of a deleted instance on the node with its data. One without volumes waits for a backup,
// unless the instance had none: that replica has written nothing.
func (j *restoreJob) pinReplicas(s *appspec.Spec) {
	if j.plan.deleted == nil || s.Replicas == 1 || s.Partition == appspec.PartitionFence {
		return
	}
	for slot := range s.Replicas {
		s.Restores[slot] = appinfo.NotBegun
		if j.plan.Source.NoVolumes {
			delete(s.Restores, slot)
		}
	}
	for _, v := range j.plan.listDeleted() {
		s.Restores[v.Slot] = appspec.Restore{ID: v.ID, Command: j.entry.Command, On: v.node}
	}
}

// selectNextReplica turns the job to the next replica of a deleted instance, if there is one.
func (j *restoreJob) selectNextReplica() bool {
	p := j.plan
	if len(p.further) == 0 {
		return false
	}
	p.deleted, p.Slot, p.further = &p.further[0], p.further[0].Slot, p.further[1:]
	j.entry.ID, j.entry.On = p.deleted.ID, p.deleted.node
	if p.from != nil {
		p.from.slot = p.Slot
	}
	return true
}
