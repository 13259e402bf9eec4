package restore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// KindErase is the kind of the events of Erase.
const KindErase progress.Kind = "erase"

// NodeVolumes are the volumes that a deleted instance has left on a node.
type NodeVolumes struct {
	Node stmt.Key `json:"node"`
	api.LeftVolumes
}

// ErasePlan lists what Erase would delete.
type ErasePlan struct {
	Name    string
	Volumes []NodeVolumes
	silent  []string      // the nodes that did not answer
	records []crdt.Record // with the settings and secrets of the deleted instances
}

// deletionSpread is ample time for all nodes to act on the deletion of an instance.
const deletionSpread = 5 * time.Second

// PlanErase finds the volumes of all the caller's deleted instances that h names. It never includes
// those of an instance that exists.
func PlanErase(ctx context.Context, c *client.Client, h client.Ref) (*ErasePlan, error) {
	if err := c.RequireOwnersKey("deletion of data"); err != nil {
		return nil, err
	}
	step := progress.Start(ctx, KindErase, "looking for the data of "+h.Name)
	defer step.Done()
	last, _, err := lastEventOfDeleted(ctx, c, h.Name)
	if err != nil {
		return nil, err
	}
	p := &ErasePlan{Name: h.Name}
	if p.records, err = edit.DeletedRecords(ctx, c); err != nil {
		return nil, err
	}
	p.records = slices.DeleteFunc(p.records, func(r crdt.Record) bool {
		return r.Spec.Name != h.Name && r.Spec.ID != h.Name || h.Slot >= 0 && r.Spec.Replicas > 1
	})
	err = c.Watch(ctx, "", func(w *client.Waiting) (bool, error) {
		all, silent, err := surveyVolumes(ctx, c, (*api.Client).DeletedVolumes)
		p.Volumes, p.silent = nil, silent
		for _, v := range all {
			if v.belongTo(h) {
				p.Volumes = append(p.Volumes, NodeVolumes{v.node, v.LeftVolumes})
			}
		}
		w.CheckAgainAt(time.Now().Add(checkpoints.ConfirmPause))
		settled := last.Instance == "" && len(p.Volumes) > 0 || last.Instance != "" && time.Since(last.Time) > deletionSpread
		return err != nil || settled || w.Passed(w.Begun, deletionSpread), err
	})
	switch {
	case err != nil || len(p.Volumes) > 0 || len(p.records) > 0 && len(p.silent) == 0:
		return p, err
	case len(p.silent) > 0:
		return nil, p.silentError()
	}
	e := usererr.Errorf(api.ExitNotFound, "no node has data of a deleted instance %s", h.Name)
	if i, _, err := c.Find(ctx, h); err == nil { // an error only loses a hint
		e.Hint("%s still exists; to erase its data, delete it first: {form rm %[1]s}", i.Name)
	} else if vm, _, err := findDeletedRecords(progress.WithObserver(ctx, nil), c, h); err == nil && vm.Name != h.Name {
		e.Hint("%s shared its disks with other services; to erase the data of all: {form disk erase %s}", h.Name, vm.Name)
	}
	return nil, e
}

func (p *ErasePlan) silentError() error {
	return usererr.Errorf(api.ExitUnreachable, "data of %s may remain on a node that does not answer: %s",
		p.Name, strings.Join(p.silent[:min(len(p.silent), 10)], ", ")).
		Hint("start that node, and run the command again")
}

// Erase deletes the planned volumes and their checkpoints for good. It returns those that are gone,
// and an error if any node may still have some.
func Erase(ctx context.Context, c *client.Client, p *ErasePlan) (erased []NodeVolumes, err error) {
	step := progress.Start(ctx, KindErase, fmt.Sprintf("erasing the data of %s, once its VMs have shut down", p.Name))
	defer step.Done()
	var errs []error
	for _, v := range p.Volumes {
		node, err := c.APIAboveFloor(ctx, v.Node)
		if err == nil {
			err = node.EraseVolumes(ctx, v.ID)
		}
		switch {
		case err == nil:
			erased = append(erased, v)
		case v.Stopping && client.ExitCode(err) == api.ExitNotFound: // its VM has left nothing
		default:
			errs = append(errs,
				usererr.Errorf(client.ExitCode(err), "erase the data of %s/%d on %s: %w", v.Name, v.Slot, c.NodeName(ctx, v.Node), err).Hint("run the command again"))
		}
	}
	if len(errs) == 0 && len(p.records) > 0 {
		if err := edit.EraseRecords(ctx, c, p.records); err != nil {
			return erased, fmt.Errorf("erase the settings and secrets of %s: %w", p.Name, err)
		}
		progress.Note(ctx, KindErase, "erased the settings and secrets of the deleted %s", p.Name)
	}
	if len(p.silent) > 0 {
		errs = append(errs, p.silentError())
	}
	return erased, errors.Join(errs...)
}
