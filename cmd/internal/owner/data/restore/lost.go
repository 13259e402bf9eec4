package restore

import (
	"context"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/internal/codes"
)

// If no node that answers has a replica's data, a restore first orders another node to claim the replica and to wait;
// see appspec.Takeover.Floor. It then goes on like any other.

const (
	// lostRestore is the ID that such a replica waits for until its upload is complete.
	lostRestore = "lost"
	// claimLimit is how long the nodes may take to claim the replica.
	claimLimit = 3 * time.Minute
)

// isLost reports whether all data of a replica is on nodes that do not answer, or were removed.
func isLost(i api.Instance, slot int) bool {
	copies, _ := i.ProtectionOf(slot)
	hasDied := slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Slot == slot && r.Live == "dead" })
	return !appinfo.HasHolder(i, slot) && copies.Successor.IsZero() && (hasDied || copies.HolderAbsent || len(i.StrandedOn) > 0)
}

// staysUnclaimed reports whether a replica has no node and gets none by itself, as after the removal of its node.
func staysUnclaimed(ctx context.Context, c *client.Client, s appspec.Spec, i api.Instance, slot int) (bool, error) {
	copies, _ := i.ProtectionOf(slot)
	if !copies.Successor.IsZero() || slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Slot == slot }) {
		return false, nil
	}
	if isStopped := s.Phase == appspec.PhaseStopped; isStopped || len(s.Operators) == 0 {
		return isStopped, nil
	}
	hosts, err := hosting.Load(ctx, c, s)
	return !slices.ContainsFunc(hosts.Allowed(), func(n api.Node) bool { return n.Live != "dead" }), err
}

// mayChangeHosts reports whether the restore may give an existing instance other hosts, because that leaves no data behind.
func (p *Plan) mayChangeHosts() bool {
	for slot := range p.Instance.Desired.Replicas {
		if copies, _ := p.Instance.ProtectionOf(slot); appinfo.HasHolder(p.Instance, slot) || !copies.Successor.IsZero() {
			return false
		}
	}
	return p.IsLost
}

// replaceLostHost returns when a node that answers has claimed the replica.
func (j *restoreJob) replaceLostHost(ctx context.Context) error {
	_, before, err := j.LoadSpec(ctx, j.inst)
	if err != nil {
		return err
	}
	changesHosts, err := j.checkNextHosts(ctx, before)
	if err != nil {
		return err
	}
	slot := j.plan.Slot
	err = j.sign(ctx, func(s *appspec.Spec) {
		for n := range s.Replicas { // with other hosts, the other replicas would start empty
			if n == slot || changesHosts && s.Partition != appspec.PartitionFence {
				order := appinfo.NotBegun
				if n == slot {
					order = appspec.Restore{ID: lostRestore, Command: j.entry.Command}
				}
				edit.SetOrder(&s.Restores, n, order)
				edit.SetOrder(&s.Takeovers, n, appspec.Takeover{Node: s.Owner, Era: max(s.Takeovers[n].Era, 1), Restore: order.ID, Floor: s.Generation * world.FloorStride})
			}
		}
		s.Labels = client.Edits{Set: map[string]string{nodelabel.Restores: nodelabel.RestoresRun}}.ApplyTo(s.Labels)
	})
	if err != nil {
		return err
	}
	progress.Note(ctx, client.KindRestore,
		"no node that answers has the data of %s/%d, so another node gets the backup; a node that returns keeps its own data aside", j.inst.Name, slot)
	if changesHosts {
		quiet := progress.WithObserver(ctx, func(progress.Event) {}) // it would warn of an empty start
		if err := ship.Update(quiet, j.Client, j.inst, ship.Settings{On: j.plan.target.On, LeaveNow: true, KeepSSHKeys: true}); err != nil {
			return err
		}
	}
	return j.follow(ctx, func(w *client.Waiting, i api.Instance) (bool, error) {
		if appinfo.HasHolder(i, slot) || i.HasCode(codes.FetchFailed) {
			return true, nil
		}
		if !w.Passed(w.Begun, claimLimit) {
			return false, nil
		}
		return false, usererr.Errorf(api.ExitFailed, "no node takes %s/%d: %s; nothing was restored", i.Name, slot, j.StatusText(i)).
			Hint("to see why: {form explain %s}", i.Name).Hint("then run the same command again")
	})
}

// checkNextHosts fails unless a node can obey the order. It reports whether the restore names other hosts than s.
func (j *restoreJob) checkNextHosts(ctx context.Context, s appspec.Spec) (differ bool, err error) {
	former := s.Operators
	choice, err := hosting.Resolve(ctx, j.Client, j.plan.target.On, s.Operators, s.Grant)
	if err != nil {
		return false, err
	}
	choice.Apply(&s)
	hosts, err := hosting.Load(ctx, j.Client, s)
	if err != nil {
		return false, err
	}
	if !slices.ContainsFunc(hosts.Allowed(), func(n api.Node) bool { return n.Live != "dead" }) {
		return false, usererr.Errorf(api.ExitUnreachable, "none of the hosts of %s answers; nothing was restored", s.Name).
			Hint("start one of them, or name other hosts: run the command with --on NODE")
	}
	return !slices.Equal(former, s.Operators), nil
}

// passFloor lets the order to replace lost data apply to the upload, which takes the place of lostRestore.
func (j *restoreJob) passFloor(s *appspec.Spec) {
	order := s.Takeovers[j.plan.Slot]
	if s.RestoreFloor(j.plan.Slot) > 0 && j.host.Code == codes.AwaitsData {
		order.Restore = j.entry.ID
		s.Takeovers[j.plan.Slot] = order
	}
}
