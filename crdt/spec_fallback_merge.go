package crdt

import (
	"cmp"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// A fallback is signed for one release. Concurrent changes merge into a release that nobody has signed, so
// every reader derives its fallback from the branches, and the next change signs it (decision 74).

// maxBranches limits the replays of one document. The branches with the most changes count.
const maxBranches = 4

// branch is a document as the author of one of its heads left it.
type branch struct {
	head   *change
	setter *change // the last change that set or removed the fallback; may be nil
	spec   appspec.Spec
	// rotated are the secrets that have left a fallback since the branches parted, because the owner set them.
	rotated []appspec.FormerSecret
}

// follows reports whether o is c or one of its ancestors.
func (c *change) follows(o *change) bool { return c.seqOf(o.actor) >= o.seq }

// mergeFallback gives merged, the spec of d, the fallback that a concurrent change has removed or outdated.
// A confidential instance gets none, because only a signed fallback may receive its key.
func (d *document) mergeFallback(merged *appspec.Spec) error {
	if len(d.order) == 1 || d.linear != nil || merged.IsConfidential() || len(merged.HeldFor) > 0 || merged.HasFallback() && len(merged.Fallback.Secrets) == 0 {
		return nil
	}
	all, err := d.replayBranches()
	if err != nil {
		return err
	}
	if !merged.HasFallback() {
		deriveFallback(merged, all)
	}
	for _, b := range all {
		merged.Fallback.Secrets = slices.DeleteFunc(slices.Clone(merged.Fallback.Secrets), func(s appspec.FormerSecret) bool {
			return slices.ContainsFunc(b.rotated, s.Equal)
		})
	}
	return nil
}

func deriveFallback(merged *appspec.Spec, all []*branch) {
	withFallback := slices.DeleteFunc(slices.Clone(all), func(b *branch) bool {
		return !b.spec.HasFallback() || slices.ContainsFunc(all, func(o *branch) bool {
			return o.head.follows(b.setter) && (o.setter != b.setter || !o.spec.HasFallback()) // its author has ended this fallback
		})
	})
	slices.SortStableFunc(withFallback, func(a, b *branch) int { return cmp.Compare(b.spec.Fallback.From, a.spec.Fallback.From) })
	// A branch that has won with another pack or disk, and has no fallback, is not meant to be undone.
	at := slices.IndexFunc(withFallback, func(b *branch) bool {
		return b.spec.Pack == merged.Pack && b.spec.Partition == merged.Partition && slices.ContainsFunc(withFallback, func(o *branch) bool {
			return o.spec.Disk == merged.Disk && o.spec.Recreate == merged.Recreate
		})
	})
	if at < 0 {
		return
	}
	signed := withFallback[at].spec.Fallback
	previous, _ := withFallback[at].spec.Previous()
	if !signed.OtherKeys { // a key that another branch has removed must not return
		previous.SSHKeys = merged.SSHKeys
	}
	secrets := signed.Secrets
	for _, b := range withFallback {
		for _, s := range b.spec.Fallback.Secrets {
			if b.spec.Fallback.From == signed.From && !slices.ContainsFunc(secrets, func(o appspec.FormerSecret) bool { return o.Name == s.Name }) {
				secrets = append(secrets, s)
			}
		}
	}
	// As for a ship, a difference that is too large means no fallback.
	if next := *merged; previous.ReleaseID() != merged.ReleaseID() && next.SetFallback(&previous, secrets, signed.Within()) == nil {
		merged.Fallback = next.Fallback
		merged.Fallback.From = signed.From // claims name the trial by it
	}
}

// replayBranches returns nil for a document with one head.
func (d *document) replayBranches() (all []*branch, err error) {
	heads := d.headIDs()
	if len(heads) == 1 {
		return nil, nil
	}
	changes := make([]Change, len(d.order))
	for n, c := range slices.Backward(d.order) {
		if changes[n], err = decodeChange(c); err != nil {
			return nil, err
		}
		if _, isHead := slices.BinarySearchFunc(heads, c.id, stmt.ID.Compare); isHead && len(all) < maxBranches {
			all = append(all, &branch{head: c})
		}
	}
	for _, b := range all {
		engine := NewModel()
		apply, last := engine.Root, appspec.Spec{}
		for n, c := range d.order {
			if !b.head.follows(c) {
				continue
			}
			if err := apply(d.id, changes[n]); err != nil {
				return nil, err
			}
			apply = engine.Apply
			at := slices.IndexFunc(changes[n].Ops, func(op appspec.Op) bool { return op.Key == appspec.KeyFallback })
			if at < 0 {
				continue
			}
			var now appspec.Spec
			now.SetValues(changes[n].Ops[at : at+1])
			if now.Fallback.From == last.Fallback.From && slices.ContainsFunc(all, func(o *branch) bool { return !o.head.follows(c) }) {
				b.rotated = append(b.rotated, slices.DeleteFunc(last.Fallback.Secrets, func(s appspec.FormerSecret) bool {
					return slices.ContainsFunc(now.Fallback.Secrets, s.Equal)
				})...)
			}
			b.setter, last = c, now
		}
		values, err := engine.Values(d.id)
		if err != nil {
			return nil, err
		}
		for k, v := range values { // any order: keys are independent
			b.spec.SetValue(k, v)
		}
	}
	return all, nil
}
