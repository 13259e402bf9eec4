package appdata

import (
	"cmp"
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/pages/planned"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// Disks is what the nodes store for an app.
type Disks struct {
	Disks  []client.NodeDisk `json:"disks"`
	Silent []stmt.Key        `json:"silent"` // these nodes may have more
}

func listDisks(ctx context.Context, c *client.Client, i api.Instance, _ Request) (Disks, error) {
	survey, err := rollback.Disks(ctx, c, i)
	return Disks{lists.OrEmpty(survey.Disks), lists.OrEmpty(slices.Concat(survey.Silent, survey.Down))}, err
}

// listVolumes returns the volumes that the app's pack declares.
func listVolumes(ctx context.Context, c *client.Client, i api.Instance, _ Request) (list []storerun.Volume, err error) {
	err = c.WithStore(ctx, func(s *store.Store) error {
		root, err := c.ReadPackRoot(ctx, s, i.Pack)
		if root != nil {
			list = root.Run.Volumes
		}
		return err
	})
	return lists.OrEmpty(list), err
}

// DiskRequest names a disk that was set aside.
type DiskRequest struct {
	Request
	Disk string `json:"disk"`
}

func planDiskRestore(ctx context.Context, c *client.Client, i api.Instance, r DiskRequest) error {
	return rollback.CheckDiskRestore(ctx, c, rollback.DiskRestoreRequest{Instance: i, Disk: r.Disk})
}

func restoreDisk(ctx context.Context, c *client.Client, i api.Instance, r DiskRequest) (route.None, error) {
	_, err := rollback.RestoreDisk(ctx, c, rollback.DiskRestoreRequest{Instance: i, Disk: r.Disk, Wait: true})
	return route.None{}, err
}

// CheckpointRequest names a checkpoint.
type CheckpointRequest struct {
	Request
	Name        string `json:"name"`
	Slot        *int   `json:"slot"`         // nil means every replica
	VolumesOnly bool   `json:"volumes_only"` // for a new checkpoint
}

func (r CheckpointRequest) findReplicas(ctx context.Context, c *client.Client, i api.Instance) ([]api.Replica, error) {
	client.NoteWholeVM(ctx, i)
	return checkpoints.VolumeReplicas(c, i, r.ref())
}

func (r CheckpointRequest) ref() client.Ref {
	return client.Ref{Text: r.App, Name: r.App, Slot: *cmp.Or(r.Slot, new(-1))}
}

func createCheckpoint(ctx context.Context, c *client.Client, i api.Instance, r CheckpointRequest) (route.None, error) {
	replicas, err := r.findReplicas(ctx, c, i)
	if err == nil {
		err = checkpoints.Create(ctx, c, i, replicas, r.Name, r.VolumesOnly)
	}
	return route.None{}, err
}

func deleteCheckpoint(ctx context.Context, c *client.Client, i api.Instance, r CheckpointRequest) (route.None, error) {
	replicas, err := r.findReplicas(ctx, c, i)
	if err == nil {
		err = checkpoints.Delete(ctx, c, i, replicas, r.Name)
	}
	return route.None{}, err
}

// RestorePlan is the plan of a restore in words, with the terms that the page sends back.
type RestorePlan struct {
	Plan  planned.Plan `json:"plan"`
	Terms RestoreTerms `json:"terms"`
}

// RestoreTerms must not change between a restore's plan and the restore.
type RestoreTerms struct {
	ReplacesDisk bool   `json:"replaces_disk"`
	ChangesPack  bool   `json:"changes_pack"`
	LeftOut      string `json:"left_out"`
	Backup       string `json:"backup"` // its app and its time; "" for a checkpoint
}

// RestoreChoice says how much a restore brings back.
type RestoreChoice struct {
	Scope  string       `json:"scope"`  // "", or the name of the command's flag
	Agreed RestoreTerms `json:"agreed"` // those of the plan that the user has seen
}

func (r RestoreChoice) readScope() (checkpoints.Scope, error) {
	scope, known := map[string]checkpoints.Scope{
		"": checkpoints.ScopeUsual, "volumes-only": checkpoints.ScopeVolumes, "with-pack": checkpoints.ScopeWithPack,
	}[r.Scope]
	if !known {
		return 0, usererr.Errorf(api.ExitUsage, "%.40q is neither volumes-only nor with-pack", r.Scope)
	}
	return scope, nil
}

func (r RestoreChoice) requireAgreed(i api.Instance, terms RestoreTerms) error {
	if terms != r.Agreed {
		return usererr.Errorf(api.ExitFailed, "%s has changed since this restore was planned; nothing was changed", i.Name).
			Hint("open the restore again, and read its new plan")
	}
	return nil
}

// CheckpointRestore asks for the restore of a checkpoint, or for its plan.
type CheckpointRestore struct {
	CheckpointRequest
	RestoreChoice
}

func (r CheckpointRestore) plan(ctx context.Context, c *client.Client, i api.Instance) (p *checkpoints.RestorePlan, shown RestoreTerms, err error) {
	scope, err := r.readScope()
	if err != nil {
		return nil, shown, err
	}
	client.NoteWholeVM(ctx, i)
	replicas, err := checkpoints.RestorableReplicas(c, i, r.ref())
	if err != nil {
		return nil, shown, err
	}
	if p, err = checkpoints.PlanRestore(ctx, c, i, replicas, r.Name, scope); err != nil {
		return nil, shown, err
	}
	return p, RestoreTerms{ReplacesDisk: p.ReplacesDisk, ChangesPack: p.ChangesPack, LeftOut: p.LeftOut.Why}, nil
}

func planCheckpoint(ctx context.Context, c *client.Client, i api.Instance, r CheckpointRestore) (shown RestorePlan, err error) {
	shown.Plan, err = planned.Collect(ctx, func(ctx context.Context) error {
		p, terms, err := r.plan(ctx, c, i)
		shown.Terms = terms
		if err == nil {
			p.Describe(ctx)
		}
		return err
	})
	return shown, err
}

func restoreCheckpoint(ctx context.Context, c *client.Client, i api.Instance, r CheckpointRestore) (route.None, error) {
	p, shown, err := r.plan(ctx, c, i)
	if err == nil {
		err = r.requireAgreed(i, shown)
	}
	if err == nil {
		_, err = checkpoints.Restore(ctx, c, p)
	}
	return route.None{}, err
}
