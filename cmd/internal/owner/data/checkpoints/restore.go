package checkpoints

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/internal/codes"
)

// RestorePlan is what the restore of a checkpoint would change. Its fields are for reading.
type RestorePlan struct {
	ReplacesDisk, ChangesPack bool
	// Starts means that the instance is stopped, and runs afterwards. A node restores a checkpoint only at a start.
	Starts bool
	// WaysBack is set by Restore. For each replica, it has the arguments of form that undo the restore.
	WaysBack [][]string
	LeftOut  Omission // warns that the disk does not return

	inst     api.Instance
	replicas []api.Replica
	name     string
	disks    map[int]DiskReturn // by slot
}

// RestorableReplicas returns the replicas that h names, and that a restart would boot. Those run, or
// the owner or their guest has stopped them.
func RestorableReplicas(c *client.Client, i api.Instance, h client.Ref) ([]api.Replica, error) {
	if err := c.RequireOwner(i); err != nil {
		return nil, err
	}
	replicas, err := c.ReachableReplicas(i, h)
	for _, r := range i.Replicas {
		staysStopped := i.Desired.Phase == string(appspec.PhaseStopped) || r.Code == codes.SwitchedOff
		isOff := r.Phase == string(crdt.ClaimStopped) && staysStopped || r.Code == codes.AwaitsData
		isListed := slices.ContainsFunc(replicas, func(o api.Replica) bool { return o.Slot == r.Slot })
		copies, _ := i.ProtectionOf(r.Slot)
		holds := r.Live != "dead" && cmp.Or(copies.Holder, r.Node) == r.Node
		if isOff && holds && !isListed && (h.Slot < 0 || h.Slot == r.Slot) {
			replicas = append(replicas, r)
		}
	}
	if len(replicas) == 0 {
		return nil, err
	}
	return replicas, nil
}

// PlanRestore works out how replicas would return to a checkpoint. It changes nothing.
func PlanRestore(ctx context.Context, c *client.Client, i api.Instance, replicas []api.Replica, name string, scope Scope) (*RestorePlan, error) {
	p := &RestorePlan{inst: i, replicas: replicas, name: name, disks: map[int]DiskReturn{}}
	p.Starts = i.Desired.Phase == string(appspec.PhaseStopped)
	if err := cmp.Or(edit.RefuseExpired(i), c.RequireGrantKey(ctx, i.ID, "the restore of a checkpoint")); err != nil {
		return nil, err
	}
	for _, r := range replicas {
		list, err := FindNamed(ctx, c, i, r, "")
		if err != nil && r.Live == "dead" {
			return nil, c.ExplainSilentNode(ctx, i, r, err)
		} else if err != nil {
			return nil, err
		}
		at := slices.IndexFunc(list, func(d api.Disk) bool { return d.Name == name })
		if at < 0 {
			continue // the node's refusal explains that
		}
		if list[at].Damaged && scope != ScopeVolumes { // a part that is lost would look like one that it never had
			return nil, usererr.Errorf(api.ExitFailed, "checkpoint %s is damaged on %s; nothing was changed", name, c.NodeName(ctx, r.Node)).
				Hint("to choose another one: {form checkpoint ls %s}", i.Name).
				Hint("if its volumes are intact, they can return alone: {form checkpoint restore %s %s --volumes-only}", i.Name, name)
		}
		saved := SavedDisk{What: "checkpoint " + name, Pack: list[at].Pack, Bytes: list[at].DiskBytes, HasVolumes: list[at].Bytes > 0 || list[at].DiskBytes == 0}
		d, err := PlanDiskReturn(ctx, c, i, r, saved, scope)
		if err == nil && d.Change != nil {
			err = c.RequireGrantedPack(ctx, i.ID, saved.Pack)
		}
		if err != nil {
			return nil, err
		}
		needsVolumes := d.To == nil || saved.HasVolumes && saved.Pack != i.Pack && d.Change == nil
		if needsVolumes && i.Spec.Labels[nodelabel.Volumes] == "" && appinfo.ServingPack(i) == i.Pack {
			return nil, usererr.Errorf(api.ExitUsage, "checkpoint %s has volumes, and the present release of %s has none; nothing was changed", name, i.Name).
				Hint("ship it with its volumes again; or return to that release with its disk: {form checkpoint restore %s %s --with-pack}", i.Name, name)
		}
		if p.disks[r.Slot] = d; p.LeftOut.Why == "" {
			p.LeftOut = d.LeftOut
		}
		p.ReplacesDisk, p.ChangesPack = p.ReplacesDisk || d.To != nil, p.ChangesPack || d.Change != nil
	}
	return p, nil
}

// Restore restarts each replica that has the checkpoint with that content, and waits until
// the instance is ready. restored is true once the nodes carry the restore out, also with an error.
func Restore(ctx context.Context, c *client.Client, p *RestorePlan) (restored bool, err error) {
	i, pack := p.inst, p.inst.Pack
	for _, d := range p.disks {
		if err := OfferPack(ctx, c, p.inst, d); err != nil {
			return false, err
		}
	}
	o := &dataOrder{c: c, inst: i}
	for _, r := range p.replicas {
		if d, has := p.disks[r.Slot]; has || len(p.disks) == 0 { // if none has the checkpoint, the node says so
			o.returns = append(o.returns, checkpointReturn{replica: r, checkpoint: p.name, disk: *cmp.Or(d.To, &api.DiskTarget{})})
		}
	}
	err = o.bindAndSign(ctx, func(order func(*appspec.Spec)) error {
		return edit.SignNext(ctx, c, i, edit.Edit{Verb: edit.VerbRestore, Basis: edit.OnServingIf(p.ChangesPack), Change: func(s *appspec.Spec) {
			for _, d := range p.disks {
				if d.Change != nil { // only a single replica has one
					d.Change(s)
					pack = s.Pack
				}
			}
			if p.Starts {
				s.Phase = appspec.PhaseRunning
			}
		}}.WithOrder(order))
	})
	if err != nil {
		return false, err
	}
	p.disks[o.returns[0].replica.Slot].Report(ctx, i.Name)
	if p.Starts {
		progress.Note(ctx, client.KindRestore, "%s was stopped, and starts with the checkpoint's data; to stop it again: {form stop %[1]s}", i.Name)
	}
	if err := o.confirm(ctx); err != nil {
		return false, err
	}
	for _, q := range o.returns {
		p.reportReplaced(ctx, q)
	}
	return true, await.Ready(ctx, c, i.ID, await.Release{Pack: pack, AtLeast: appinfo.CountHeldSlots(i), AnyRelease: !p.ChangesPack})
}

// reportReplaced names the checkpoint that undoes a replica's restore. After a takeover, only the former holder may have it.
func (p *RestorePlan) reportReplaced(ctx context.Context, q checkpointReturn) {
	if q.replaced == "" {
		return
	}
	replica := fmt.Sprintf("%s/%d", p.inst.Name, q.replica.Slot)
	back := []string{"checkpoint", "restore", replica, q.replaced}
	if p.disks[q.replica.Slot].Change != nil {
		back = append(back, "--with-pack")
	}
	p.WaysBack = append(p.WaysBack, back)
	progress.Note(ctx, client.KindRestore, "the previous content of %s is saved as a checkpoint; to return to it: {form %s}", replica, back)
}
