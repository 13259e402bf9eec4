package ship

import (
	"cmp"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/crdt/appspec"
)

// Intent says where the release of a request comes from. The zero value is a ship, which makes it from a pack and
// flags. All intents get their disk, hosts, copies and inherited protection from the same planner.
type Intent struct {
	verb  string // in the release's record
	basis edit.Basis
	spec  *appspec.Spec
	swap  *packSwap
	order func(*appspec.Spec)
}

// packSwap changes only an instance's pack and disk. It fails with await.ErrOvertaken unless the instance still has
// the pack from.
type packSwap struct {
	from string
	disk string // the disk to run with; "" means the one that a ship would choose
}

// ForRestore creates an instance with a complete spec, as from a backup. The pack's settings do not change the spec,
// but the request's Name, Settings and pack do. Without a Disk or Voters, it gets new ones.
func ForRestore(spec *appspec.Spec) Intent { return Intent{verb: edit.VerbRestore, spec: spec} }

// ForCommit replaces the pack parent, which serves, and changes no setting.
func ForCommit(parent string) Intent {
	return Intent{verb: edit.VerbCommit, basis: edit.OnServing, swap: &packSwap{from: parent}}
}

// ForFailedCommit replaces the pack of a commit that does not run, and returns to the disk with the edits.
func ForFailedCommit(commit, disk string) Intent {
	return Intent{verb: edit.VerbCommit, swap: &packSwap{from: commit, disk: disk}}
}

// forUpgrade replaces the pack that serves by one with another kernel, on the same disk.
func forUpgrade(serving appspec.Spec) Intent {
	return Intent{verb: edit.VerbUpgrade, basis: edit.OnServing, swap: &packSwap{from: serving.Pack, disk: appspec.Incarnation(&serving, serving.Pack)}}
}

// ForRollback returns to an earlier pack, with its settings and jobs. order changes the volumes too, unless it is nil;
// see checkpoints.signOrder.
func ForRollback(order func(*appspec.Spec)) Intent {
	return Intent{verb: edit.VerbRollback, basis: edit.OnServing, order: order}
}

func (in Intent) recordedVerb() string { return cmp.Or(in.verb, edit.VerbShip) }

// isShip reports whether what the pack's file asks for, such as a fence, may change the policy.
func (in Intent) isShip() bool { return in.verb == "" }

func (in Intent) isRollback() bool { return in.verb == edit.VerbRollback }

// continuesHistory reports whether the pack is one of the instance's own, or was made from one. The owner has then
// chosen its volumes, copies, hosts and size before, and none of them is a new wish or an accident.
func (in Intent) continuesHistory() bool { return in.swap != nil || in.isRollback() }
