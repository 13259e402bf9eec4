package deploy

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

const keepDiskVariable = release.KeepDiskVariable

// Values of keepDiskVariable.
const (
	writesCopies = "1"     // version acb620b3 runs the service with writable copies
	carriesOver  = "carry" // the next start copies those writes into volumes, or has done so
)

// servingRelease is the release that an instance runs. Its pack tells where the data is.
type servingRelease struct {
	appspec.Spec
	root *rootnode.Root
}

// listServingPacks returns the packs that the project's instances run, by name.
func (d *Plan) listServingPacks() map[string]*rootnode.Root {
	packs := map[string]*rootnode.Root{}
	for name, r := range d.serving {
		packs[name] = r.root
	}
	return packs
}

// hasCarriedOver reports whether every replica has been seen running after that copy.
func hasCarriedOver(i api.Instance) bool {
	ready := map[int]bool{}
	for _, r := range i.Replicas {
		if r.Ready && r.Pack == i.Pack {
			ready[r.Slot] = true
		}
	}
	// After a rollback to the pack with the copies, the variable stays, and the label does not.
	return i.Spec.Env[keepDiskVariable] == carriesOver && i.Spec.Labels[nodelabel.Mounts] != "" && len(ready) >= max(i.Desired.Replicas, 1)
}

// planCarryOver decides whether the replicas must keep their disks, because the data of writable
// copies is still there. img has the release's files.
func (d *Plan) planCarryOver(ctx context.Context, s *service, r *compose.Release, img *image.Image) (keepDisk bool, err error) {
	serving := d.serving[s.Instance]
	old, state := serving.root, serving.Env[keepDiskVariable]
	switch {
	case !r.CarriesOver():
		return false, nil
	case len(old.Run.Data.Seeds) == 0:
		return true, d.compareCopies(ctx, s, r, serving.Pack)
	case store.SameFiles(old.Layers, img.Layers):
		return state != "", nil
	}
	i, err := d.client.API().Instance(ctx, s.id)
	if err != nil {
		return false, err
	}
	if state == "" || hasCarriedOver(i) {
		r.EndCarryOver()
		return false, nil
	}
	return true, r.CompareCopies("")
}

// compareCopies compares the local files with the copies in a pack of version acb620b3.
func (d *Plan) compareCopies(ctx context.Context, s *service, r *compose.Release, pack string) error {
	dir, err := os.MkdirTemp("", "form-copies-")
	if err != nil {
		return err
	}
	if err = d.extractCopies(ctx, pack, dir); err == nil {
		err = r.CompareCopies(dir)
	} else if ctx.Err() == nil {
		progress.Warn(ctx, KindService, "the earlier files of %s cannot be read, so each file that it has changed counts as a conflict: %v", s.Name, err)
		err = nil
	}
	return errors.Join(err, os.RemoveAll(dir))
}

func (d *Plan) extractCopies(ctx context.Context, pack, dir string) error {
	root, layers, err := ship.FetchLayers(ctx, d.client, d.packer.Store, pack)
	if err != nil {
		return err
	}
	if root.Parent != nil || len(root.Layers) == 0 {
		return errors.New("form up did not make its pack")
	}
	return squashfs.Extract(ctx, layers[0], dir)
}

// conflictsTimeout bounds the question to one replica.
const conflictsTimeout = time.Minute

// reportConflicts names the files that both sides had changed when a service started.
func (d *Plan) reportConflicts(ctx context.Context, s *service) {
	run := s.plan.Root.Run
	hadFiles := run.NeedsMerging() || s.old.Labels[nodelabel.Mounts] != ""
	if s.done == Unchanged || s.done == Created || !hadFiles {
		return
	}
	if len(run.Data.Seeds) > 0 {
		d.reportConflictsOf(ctx, s, s.Instance, "")
	}
	for _, m := range run.Services {
		if len(m.Run.Data.Seeds) > 0 {
			d.reportConflictsOf(ctx, s, storerun.ServiceInstance(d.request.Project.Name, m.Name), m.Name)
		}
	}
}

func (d *Plan) reportConflictsOf(ctx context.Context, s *service, instance, member string) {
	if d.client.LacksLog(api.Instance{ID: s.id}) {
		progress.Warn(ctx, KindConflict, "%s is locked, so it cannot report conflicts in its mounts", instance)
		return
	}
	for slot := range s.Replicas {
		name := instance
		if s.Replicas > 1 {
			name = fmt.Sprintf("%s/%d", name, slot)
		}
		ask, cancel := context.WithTimeout(ctx, conflictsTimeout)
		lines, err := guests.ReadConflicts(ask, d.client, s.id, member, slot)
		cancel()
		if err != nil {
			progress.Warn(ctx, KindConflict, "cannot ask %s for conflicts in its mounts: %v\nhint: its log names them: {form logs %[1]s}", name, err)
		} else if len(lines) > 0 {
			progress.Warn(ctx, KindConflict, "%s: %s\nhint: to settle a conflict, delete the other version, or copy it over the file, with {form exec %[1]s}",
				name, strings.Join(lines, "\n"))
		}
	}
}
