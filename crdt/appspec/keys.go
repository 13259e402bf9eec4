package appspec

import (
	"bytes"
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
)

// The keys that package crdt needs for merging.
const (
	KeyGeneration = "gen" // written by roots only
	KeyFallback   = "fallback"
	KeyFence      = "fence"
	KeyTurns      = "turns"
	KeyMarks      = "marks"
	PrefixLabel   = "label/"
)

const (
	keyPhase     = "phase"
	keyPartition = "partition"
	keyCritical  = "critical" // keys that a node must know to claim the instance
)

// MaxKey is the most bytes of one key of a document.
const MaxKey = 160

// keys are all keys of a spec.
var keys = slices.Concat(specKeys, settingKeys, policyKeys, orderKeys)

var keysByName = func() map[string]*key {
	m := map[string]*key{}
	for i := range keys {
		m[keys[i].name] = &keys[i]
	}
	return m
}()

// findKey returns nil for an unknown name.
func findKey(name string) (k *key, entry string) {
	if at := strings.IndexByte(name, '/'); at >= 0 {
		return keysByName[name[:at+1]], name[at+1:]
	}
	return keysByName[name], ""
}

// InternKey returns the name of a key, and does not allocate for a known one.
func InternKey(name []byte) string {
	if k := keysByName[string(name)]; k != nil {
		return k.name
	}
	return string(name)
}

// ErrValueTooLarge means that one value of a spec is over MaxValue. Such an error also wraps ErrInvalid.
var ErrValueTooLarge = errors.New("is too large")

const cborTrue, cborNull = "\xf5", "\xf6"

// SetValues fills s from a document's values. A value of the wrong type or over its limit reads as
// absent and is kept in Unknown. One bad key from a newer tool must not hide the instance.
func (s *Spec) SetValues(vals []Op) {
	for _, op := range vals {
		s.SetValue(op.Key, op.Value)
	}
	s.Phase = cmp.Or(s.Phase, PhaseRunning)
	s.readFenceMarks()
	s.setCritical()
}

// SetValue sets the field of one key, without what SetValues derives from all of them.
func (s *Spec) SetValue(name string, raw []byte) {
	if k, entry := findKey(name); k != nil && k.read(s, entry, raw) {
		return
	}
	if s.Unknown == nil {
		s.Unknown = map[string][]byte{}
	}
	s.Unknown[name] = raw
}

func (s *Spec) setCritical() {
	if _, isUnreadable := s.Unknown[KeyFence]; isUnreadable {
		s.Critical = []string{KeyFence}
		return
	}
	raw, ok := s.Unknown[keyCritical]
	if !ok {
		if s.Grant == nil && s.IsConfidential() {
			s.Critical = []string{keyGrant}
		}
		return
	}
	var keys []string
	if stmt.Unmarshal(raw, &keys) != nil {
		s.Critical = []string{keyCritical} // unreadable, so nodes must not claim the instance
		return
	}
	for _, k := range keys {
		if _, unknown := s.Unknown[k]; unknown && k != keyCritical {
			s.Critical = append(s.Critical, k)
		}
	}
}

// OpsFrom returns the ops that turn old into s, in canonical order and without the generation. A
// zero value removes its key.
func (s *Spec) OpsFrom(old *Spec) ([]Op, error) {
	var d differ
	for _, k := range keys {
		if k.diff != nil {
			k.diff(&d, old, s)
		}
	}
	for k, v := range s.Unknown { // any order: sorted at the end
		if was, had := old.Unknown[k]; !had || !bytes.Equal(was, v) {
			d.diffUnknown(k, v)
		}
	}
	for k := range old.Unknown { // any order: sorted at the end
		if _, has := s.Unknown[k]; !has {
			d.diffUnknown(k, nil)
		}
	}
	SortOps(d.ops)
	return d.ops, d.err
}

// ownersLabels repeat the hosts and the fence.
var ownersLabels = []string{PrefixLabel + HostsLabel, PrefixLabel + fence.Label, keyOlderLabel}

// NeedsOwner reports whether ops change what no delegate may: who hosts and reaches the instance, what the guests reach,
// or the partition contract with its voters and takeovers. Two authors of those could each let a different replica run.
func NeedsOwner(ops []Op) bool {
	return slices.ContainsFunc(ops, func(op Op) bool {
		k, _ := findKey(op.Key)
		return k != nil && k.isOwners || slices.Contains(ownersLabels, op.Key)
	})
}
