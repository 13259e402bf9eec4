package appspec

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"time"
)

// Fallback is the release that a replica returns to if the spec's release does not become ready.
// The owner signs both together, so nodes can undo a release without the owner. Set it with
// [Spec.SetFallback], and read it with [Spec.Previous]. The zero value means none.
type Fallback struct {
	// From is the first generation of the release on trial, and names that release in claims.
	From uint64 `cbor:"from"`
	// For is the ReleaseID of that release. A merge or a stored change may have left the fallback in place
	// under another release, and the ID then does not match.
	For uint64 `cbor:"for"`
	// Seconds is how long a VM of the release may take to become ready.
	Seconds uint64 `cbor:"seconds"`
	// AllowsConflicts lets the release start although the app's data hides files that its pack has changed.
	AllowsConflicts bool `cbor:"conflicts,omitempty"`

	// The values of the previous release. Env and NewEnv are its difference from the spec.
	Settings
	Borrowed  uint64            `cbor:"borrowed,omitempty"` // its BorrowedMemory
	Restart   uint64            `cbor:"restart,omitempty"`
	Recreate  uint64            `cbor:"recreate,omitempty"`
	Env       map[string]string `cbor:"env,omitempty"`
	NewEnv    []string          `cbor:"newenv,omitempty"`
	SSHKeys   []string          `cbor:"ssh,omitempty"` // only if OtherKeys
	OtherKeys bool              `cbor:"otherssh,omitempty"`
	Jobs      map[string]Job    `cbor:"jobs,omitempty"` // those of its pack, and added ones that the release replaced; only if OtherJobs
	OtherJobs bool              `cbor:"otherjobs,omitempty"`
	// Secrets are those that the release has changed, added or removed.
	Secrets []FormerSecret `cbor:"secrets,omitempty"`
}

// FormerSecret identifies a secret's value before a release. Only the nodes still have that value,
// or for a confidential instance View.FormerSecrets.
type FormerSecret struct {
	Name string `cbor:"name"`
	Env  bool   `cbor:"env,omitempty"`
	Sum  []byte `cbor:"sum,omitempty"` // as in Secret; empty: the secret did not exist
}

// MaxReadyWithin is the most time that a Fallback gives a release.
const MaxReadyWithin = 24 * time.Hour

// Within returns how long a VM of the release may take to become ready.
func (f *Fallback) Within() time.Duration { return time.Duration(f.Seconds) * time.Second }

func (f *Fallback) isValid() bool {
	return f.From > 0 && IsValidCounter(f.From) && f.Seconds > 0 && f.Seconds <= uint64(MaxReadyWithin/time.Second) &&
		f.Settings.isValid() && IsValidCounter(f.Restart) && IsValidCounter(f.Recreate) &&
		!slices.ContainsFunc(f.Secrets, func(s FormerSecret) bool {
			return !SecretName(s.Name) || len(s.Sum) != 0 && len(s.Sum) != sha256.Size
		})
}

// HasFallback reports whether the spec's Fallback belongs to its current release.
func (s *Spec) HasFallback() bool { return s.Fallback.From != 0 && s.Fallback.For == s.ReleaseID() }

// SetFallback makes previous the fallback of a spec that is about to be signed. Call it after all
// other changes. It fails, and removes any fallback, if the two differ too much for one value.
func (s *Spec) SetFallback(previous *Spec, secrets []FormerSecret, within time.Duration) error {
	f := Fallback{
		From: s.Generation + 1, For: s.ReleaseID(), Seconds: uint64((min(max(within, 1), MaxReadyWithin) + time.Second - 1) / time.Second),
		Settings: previous.Settings, Borrowed: previous.BorrowedMemory(), Restart: previous.Restart, Recreate: previous.Recreate,
		Env: maps.Clone(previous.Env), Secrets: secrets,
	}
	f.Reservation, f.Partition, f.GPU = Reservation{}, "", "" // these are not stored
	for _, k := range slices.Sorted(maps.Keys(s.Env)) {
		if was, had := previous.Env[k]; !had {
			f.NewEnv = append(f.NewEnv, k)
		} else if was == s.Env[k] {
			delete(f.Env, k)
		}
	}
	if f.OtherKeys = !slices.Equal(s.SSHKeys, previous.SSHKeys); f.OtherKeys {
		f.SSHKeys = previous.SSHKeys
	}
	f.keepJobs(previous.Jobs, s.Jobs)
	var d differ
	d.diffFallback(&Fallback{}, &f)
	if d.err != nil {
		s.Fallback = Fallback{}
		return d.err
	}
	s.Fallback = f
	return nil
}

// RestartBoth restarts the replicas of a spec that has a fallback, whichever release they run. A replica that
// has undone the spec's release does not try it again.
func (s *Spec) RestartBoth() {
	s.Fallback.Restart = max(s.Restart, s.Fallback.Restart) + 1
	s.Restart = s.Fallback.Restart + 1 // the two may differ in nothing else, and later changes only raise this one
	s.Fallback.For = s.ReleaseID()
}

// Previous returns the spec with the release of its Fallback, and that release's last generation.
// ok is false if the spec has no fallback.
func (s *Spec) Previous() (p Spec, ok bool) {
	if !s.HasFallback() {
		return p, false
	}
	p, f := *s, &s.Fallback
	p.Fallback, p.Generation = Fallback{}, f.From-1
	p.Settings, p.Restart, p.Recreate = f.Settings, f.Restart, f.Recreate
	p.Partition, p.GPU = s.Partition, s.GPU
	p.SetMemory(f.MemoryBytes, f.Borrowed)
	p.Jobs = f.previousJobs(s.Jobs)
	if f.OtherKeys {
		p.SSHKeys = f.SSHKeys
	}
	if len(f.Env)+len(f.NewEnv) > 0 {
		p.Env = map[string]string{}
		maps.Copy(p.Env, s.Env)
		maps.Copy(p.Env, f.Env)
		for _, k := range f.NewEnv {
			delete(p.Env, k)
		}
	}
	return p, true
}

func readFallback(s *Spec, _ string, raw []byte) bool {
	return setIfValid(&s.Fallback, raw, readStruct[Fallback], func(f Fallback) bool { return f.isValid() })
}

func (d *differ) diffFallback(old, now *Fallback) {
	switch {
	case now.From == 0 && old.From == 0:
	case now.From == 0:
		d.addOp(KeyFallback, nil)
	case fmt.Sprint(*old) != fmt.Sprint(*now): // in print, an empty map or list equals nil
		d.setOrRemove(KeyFallback, now, false, now.isValid())
	}
}

// Equal reports whether both name the same value of the same secret.
func (s FormerSecret) Equal(o FormerSecret) bool {
	return s.Name == o.Name && bytes.Equal(s.Sum, o.Sum)
}
