package reconcile

import (
	"bytes"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// A release may fail because of a secret that it changes, so undoing it needs the earlier value. The
// state has only current values. The SecretStore therefore keeps a replaced value while a fallback
// names it, and no longer than the release is on trial. A node that comes later asks the others for it.

// replacedGrace is how long a replaced value is kept without a fallback that names it. The secrets
// of a release may arrive before its spec.
const replacedGrace = time.Minute

// formerPrefix starts the names of former values in an instance's file and in requests. No secret has such a name.
const formerPrefix = "former/"

type replacedValue struct {
	frame seal.Frame
	at    time.Duration
}

// formerValues are the replaced values of one instance's secrets.
type formerValues struct {
	wanted []appspec.FormerSecret
	bySum  map[[32]byte]replacedValue
}

func (f formerValues) frameOf(s appspec.FormerSecret) seal.Frame {
	if len(s.Sum) == 0 {
		return nil
	}
	return f.bySum[[32]byte(s.Sum)].frame
}

// keepFormer keeps the values that v.known has just replaced, and forgets those that are not wanted.
// The caller holds mu.
func (v *SecretStore) keepFormer(id string, wanted []appspec.FormerSecret) {
	now, before := v.cfg.Now(), v.former[id]
	f := formerValues{wanted, before.bySum}
	if f.bySum == nil {
		f.bySum = map[[32]byte]replacedValue{}
	}
	changed := !slices.EqualFunc(wanted, before.wanted, func(a, b appspec.FormerSecret) bool { return bytes.Equal(a.Sum, b.Sum) })
	for name, frame := range v.values[id] { // a fallback could name the backups' credentials as any secret
		if sum := frame.Sum(); name != appspec.BackupsSecret && !slices.ContainsFunc(v.known[id], func(c crdt.Secret) bool { return c.Sum == sum }) {
			f.bySum[sum] = replacedValue{frame, now}
		}
	}
	for sum, value := range f.bySum {
		if now-value.at > replacedGrace && !slices.ContainsFunc(wanted, func(s appspec.FormerSecret) bool { return bytes.Equal(s.Sum, sum[:]) }) {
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
	v.former[id] = f
	if changed {
		v.markDirty(id)
	}
}

// missingFormer returns the names by which to ask for the earlier values that this node lacks. The caller holds mu.
func (v *SecretStore) missingFormer(id string) (names []string) {
	for _, s := range v.former[id].wanted {
		isCurrent := slices.ContainsFunc(v.known[id], func(c crdt.Secret) bool { return bytes.Equal(c.Sum[:], s.Sum) })
		if len(s.Sum) > 0 && !isCurrent && v.former[id].frameOf(s) == nil {
			names = append(names, formerPrefix+s.Name)
		}
	}
	return names
}

// storeFormer keeps those of another node's frames that match the fallback. The caller holds mu.
func (v *SecretStore) storeFormer(id string, frames map[string][]byte) {
	for _, s := range v.former[id].wanted {
		b, came := frames[formerPrefix+s.Name]
		if !came || len(s.Sum) == 0 {
			continue
		}
		if f, err := seal.Check(b, [32]byte(s.Sum)); err == nil { // the other node may know another fallback
			v.former[id].bySum[f.Sum()] = replacedValue{f, v.cfg.Now()}
			v.markDirty(id)
		}
	}
}

// requestedValue returns the current or former value that another node asks for.
func (v *SecretStore) requestedValue(id, name string) (seal.Frame, bool) {
	if !strings.HasPrefix(name, formerPrefix) {
		return v.currentValue(id, name)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, s := range v.former[id].wanted {
		if f := v.former[id].frameOf(s); f != nil && formerPrefix+s.Name == name {
			return f, true
		}
	}
	return nil, false
}

// formerSecrets is Secrets for the VMs of an instance's previous release. If no node has provided the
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
		if s.Name == appspec.BackupsSecret { // a delegate can write a fallback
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
