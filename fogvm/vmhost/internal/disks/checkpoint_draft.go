package disks

import (
	"context"
	"os"

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
)

// A new QEMU does not know what has changed since the last checkpoint. Its whole copy would write all data once more,
// only to be compared. Instead, the Store compares the disk's file itself while the guest runs. That draft is of no
// single moment. QEMU's copy of the blocks that changed meanwhile then makes it one.

// copyAfterDraft writes the drafts that the VM has wanted, and asks for the copy again.
func (s *Store) copyAfterDraft(ctx context.Context, j copyJob, vm RunningVM, wanted Copy) (Copy, error) {
	var drafts []partCopy
	var files []string
	for _, p := range j.parts {
		if wanted.isWhole(p.part) {
			drafts, files = append(drafts, p), append(files, p.disk)
		}
	}
	if err := CheckCopiesFit(files, j.ask.Room); err != nil {
		return Copy{}, err
	}
	ask := j.ask
	ask.OffersDraft = false
	for _, p := range drafts {
		err := j.writeFile(p, changesFiles[p.part]+".1", p.disk, func(path string, from *os.File, below blocks.Stack) error {
			return blocks.CreateFromDisk(ctx, path, from, below)
		})
		switch {
		case ctx.Err() != nil:
			return Copy{}, ctx.Err()
		case err != nil: // only the VM's reads get a damaged block from a standby
			s.log.Warn("cannot compare a disk with its last checkpoint, so the VM copies all of it", "instance", j.replica.ID, "err", err)
		case p.part == diskPart:
			ask.DiskSince = j.ask.Mark
		default:
			ask.Since = j.ask.Mark
		}
	}
	return vm.CopyVolumes(ctx, ask)
}
