package reconcile

import (
	"bytes"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/internal/protocol/guestwire"
)

// A release may fail because of a secret that it changes, so undoing it needs the earlier value. The
// state has only current values. The SecretStore therefore keeps a replaced value while a fallback
// names it, and no longer than the release is on trial.

// replacedGrace is how long a replaced value is kept without a fallback that names it. The secrets
// of a release may arrive before its spec.
const replacedGrace = time.Minute

// formerPrefix starts the names of former values in an instance's file. No secret has such a name.
const formerPrefix = "former/"

type replacedValue struct {
	frame seal.Frame
	at    time.Duration
}

// formerValues are the replaced values of one instance's secrets.
type formerValues struct {
	wanted []crdt.FormerSecret
	bySum  map[[32]byte]replacedValue
}

func (f formerValues) frameOf(s crdt.FormerSecret) seal.Frame {
	if len(s.Sum) == 0 {
		return nil
	}
	return f.bySum[[32]byte(s.Sum)].frame
}

// keepFormer keeps the values that v.known has just replaced, and forgets those that are not wanted.
// The caller holds mu.
func (v *SecretStore) keepFormer(id string, wanted []crdt.FormerSecret) {
	now, before := v.cfg.Now(), v.former[id]
	f := formerValues{wanted, before.bySum}
	if f.bySum == nil {
		f.bySum = map[[32]byte]replacedValue{}
	}
	changed := !slices.EqualFunc(wanted, before.wanted, func(a, b crdt.FormerSecret) bool { return bytes.Equal(a.Sum, b.Sum) })
	for name, frame := range v.values[id] { // a fallback could name the backups' credentials as any secret
		if sum := frame.Sum(); name != crdt.BackupsSecret && !slices.ContainsFunc(v.known[id], func(c crdt.Secret) bool { return c.Sum == sum }) {
			f.bySum[sum] = replacedValue{frame, now}
		}
	}
	for sum, value := range f.bySum {
		if now-value.at > replacedGrace && !slices.ContainsFunc(wanted, func(s crdt.FormerSecret) bool { return bytes.Equal(s.Sum, sum[:]) }) {
			delete(f.bySum, sum)
		}
	}
	for _, s := range wanted {
		if !changed || len(s.Sum) == 0 || f.frameOf(s) != nil {
			continue
		}
		if frame, err := seal.Open(v.cfg.Key, v.savedBoxes(id)[formerPrefix+s.Name], [32]byte(s.Sum)); err == nil { // fails if none was saved
			f.bySum[frame.Sum()] = replacedValue{frame, now}
		}
	}
	if v.former[id] = f; changed {
		v.markDirty(id)
	}
}

// formerSecrets is Secrets for the VMs of an instance's previous release. If this node never had the
// earlier values, it returns the current ones.
func (v *SecretStore) formerSecrets(id string) (out []guestwire.Secret, await bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	current, f := v.wholeSecrets(id), v.former[id]
	if current == nil {
		return nil, hasGuestSecrets(v.known[id])
	}
	out = slices.Clone(current)
	for _, s := range f.wanted {
		if s.Name == crdt.BackupsSecret { // a delegate can write a fallback
			continue
		}
		out = slices.DeleteFunc(out, func(o guestwire.Secret) bool { return o.Name == s.Name })
		if frame := f.frameOf(s); frame != nil {
			out = append(out, guestwire.Secret{Name: s.Name, Value: frame.Value(), Env: s.Env})
		} else if len(s.Sum) > 0 {
			return current, len(current) > 0
		}
	}
	slices.SortFunc(out, func(a, b guestwire.Secret) int { return strings.Compare(a.Name, b.Name) })
	return out, len(out) > 0
}
