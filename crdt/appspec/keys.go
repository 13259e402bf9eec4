package appspec

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/idle"
)

// The keys of a spec document. A document is flat so that two devices can set
// different keys at once and both are kept; lists are one value each.
const (
	keyName        = "name"
	keyPack        = "pack"
	KeyGeneration  = "gen" // written by roots only
	keyReplicas    = "replicas"
	keyPhase       = "phase"
	keyRestart     = "restart"
	keyRecreate    = "recreate"
	keyVCPU        = "vcpu"
	keyMemory      = "mem"
	keyDisk        = "disk"
	keyDiskName    = "diskname"
	keySSH         = "ssh"
	keyExpose      = "expose"
	keyRegion      = "region"
	keyOperators   = "operators"
	keyAnyHost     = "anyhost"
	keyPublicChain = "publicchain"
	keyPrivate     = "private"
	keyNetworks    = "networks"
	keyDomains     = "domains"
	keyLeaving     = "leaving"
	keyPackProofs  = "proofs"
	keyNeeds       = "needs"
	keyKitKeys     = "kitkeys"
	keyOrigin      = "origin"
	keyBuild       = "build"
	keyPartition   = "partition"
	keyVoters      = "voters"
	keyTerm        = "term"
	keyGPU         = "gpu"
	keyHeldFor     = "heldfor"
	KeyFallback    = "fallback"
	keyReplicate   = "replicate"
	keyCopies      = "copies"
	keySleep       = "sleep"
	keyPaused      = "paused"
	keyCritical    = "critical" // keys that a node must know to claim the instance
	prefixEnv      = "env/"
	PrefixLabel    = "label/"
	prefixRestore  = "restore/"
	prefixMove     = "move/"
	prefixTakeover = "takeover/"
)

const MaxKey = 160 // bytes of one key of a document

// ErrValueTooLarge means that one value of a spec is over MaxValue. Such an error also wraps ErrInvalid.
var ErrValueTooLarge = errors.New("is too large")

const cborTrue, cborNull = "\xf5", "\xf6"

// plainKeys interns the common keys, so that decoding them does not allocate.
var plainKeys = func() map[string]string {
	m := map[string]string{}
	for _, k := range []string{keyName, keyPack, KeyGeneration, keyReplicas, keyPhase, keyRestart, keyRecreate, keyVCPU,
		keyMemory, keyDisk, keyDiskName, keySSH, keyExpose, keyRegion, keyOperators, keyPartition, keyVoters, keyTerm, keyGPU, keyCritical} {
		m[k] = k
	}
	return m
}()

func InternKey(b []byte) string {
	if k, ok := plainKeys[string(b)]; ok {
		return k
	}
	return string(b)
}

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

func (s *Spec) SetValue(k string, raw []byte) {
	if s.readValue(k, raw) {
		return
	}
	if s.Unknown == nil {
		s.Unknown = map[string][]byte{}
	}
	s.Unknown[k] = raw
}

// readValue sets the field for k, and reports whether the key is known and the value valid.
func (s *Spec) readValue(k string, raw []byte) bool {
	switch k {
	case keyName:
		return setIfValid(&s.Name, raw, stmt.Text, stmt.IsLabel)
	case keyPack:
		return setIfValid(&s.Pack, raw, stmt.Text, isValidPack)
	case KeyGeneration:
		return setIfValid(&s.Generation, raw, stmt.Uint, IsValidCounter)
	case keyReplicas:
		return setIfValid(&s.Replicas, raw, readInt, isValidReplicas)
	case keyPhase:
		return setIfValid((*string)(&s.Phase), raw, stmt.Text, IsValidWord)
	case keyRestart:
		return setIfValid(&s.Restart, raw, stmt.Uint, IsValidCounter)
	case keyRecreate:
		return setIfValid(&s.Recreate, raw, stmt.Uint, IsValidCounter)
	case keyVCPU:
		return setIfValid(&s.VCPU, raw, readInt, isValidVCPU)
	case keyMemory:
		return setIfValid(&s.MemoryBytes, raw, stmt.Uint, isValidMemory)
	case keyReservation:
		return setIfValid(&s.Reservation, raw, readStruct[Reservation], Reservation.isValid)
	case keyDisk:
		return setIfValid(&s.DiskBytes, raw, stmt.Uint, isValidDisk)
	case keyDiskName:
		return setIfValid(&s.Disk, raw, stmt.Text, isValidDiskName)
	case keySSH:
		return setIfValid(&s.SSHKeys, raw, readTexts, anyValue)
	case keyExpose:
		return setIfValid(&s.Expose, raw, readTexts, anyValue)
	case keyRegion:
		return setIfValid(&s.Region, raw, stmt.Text, IsValidWord)
	case keyOperators:
		return setIfValid(&s.Operators, raw, ReadKeys, anyValue)
	case keyAnyHost:
		s.AnyHost = string(raw) == cborTrue
		return s.AnyHost
	case keyPublicChain:
		s.PublicChain = string(raw) == cborTrue
		return s.PublicChain
	case keyPrivate:
		s.Private = string(raw) == cborTrue
		return s.Private
	case keyNetworks:
		return setIfValid(&s.Networks, raw, readTexts, anyValue)
	case keyJobsPaused:
		s.JobsPaused = string(raw) == cborTrue
		return s.JobsPaused
	case keySleep:
		return setIfValid(&s.Sleep, raw, readStruct[idle.Seconds], func(v idle.Seconds) bool { return v != 0 && v.IsValid() })
	case keyPaused:
		s.Paused = string(raw) == cborTrue
		return s.Paused
	case keyGrant:
		return setIfValid(&s.Grant, raw, readGrant, (*Grant).isValid)
	case KeyFence:
		return setIfValid(&s.Fence, raw, readFence, fence.Fence.IsValid)
	case keyCritical:
		return bytes.Equal(raw, criticalGrant) || bytes.Equal(raw, criticalFence)
	case keyDomains:
		return setIfValid(&s.Domains, raw, readTexts, anyValue)
	case keyLeaving:
		return setIfValid(&s.Leaving, raw, ReadKeys, anyValue)
	case keyKitKeys:
		return setIfValid(&s.KitKeys, raw, readTexts, anyValue)
	case keyOrigin:
		return setIfValid(&s.Origin, raw, stmt.Text, anyValue)
	case keyBuild:
		return setIfValid(&s.Build, raw, readTexts, anyValue)
	case keyNeeds:
		return setIfValid(&s.Needs, raw, readTexts, anyValue)
	case keyPackProofs:
		return setIfValid(&s.PackProofs, raw, readTexts, anyValue)
	case KeyTurns, KeyMarks:
		return true // only the document needs them
	case keyPartition:
		return setIfValid(&s.Partition, raw, stmt.Text, IsValidWord)
	case keyVoters:
		return setIfValid(&s.Voters, raw, ReadKeys, isValidVoters)
	case keyTerm:
		return setIfValid(&s.Term, raw, stmt.Uint, IsValidCounter)
	case keyGPU:
		return setIfValid(&s.GPU, raw, stmt.Text, IsValidWord)
	case keyReplicate:
		return setIfValid(&s.Replicate, raw, stmt.Text, isValidReplicate)
	case keyCopies:
		return setIfValid(&s.Copies, raw, readInt, isValidCopies)
	case keyHeldFor:
		return setIfValid(&s.HeldFor, raw, readTexts, isValidHold)
	case keyBackups:
		return setIfValid(&s.Backups, raw, readStruct[Backups], Backups.isValid)
	case KeyFallback:
		return setIfValid(&s.Fallback, raw, readStruct[Fallback], func(f Fallback) bool { return f.isValid() })
	}
	switch {
	case strings.HasPrefix(k, prefixRestore):
		return setOrder(&s.Restores, prefixRestore, k, raw)
	case strings.HasPrefix(k, prefixJob):
		return s.readJob(k, raw)
	case strings.HasPrefix(k, prefixMove):
		return setOrder(&s.Moves, prefixMove, k, raw)
	case strings.HasPrefix(k, prefixTakeover):
		return setOrder(&s.Takeovers, prefixTakeover, k, raw)
	case strings.HasPrefix(k, prefixEnv):
		return setText(&s.Env, k[len(prefixEnv):], raw, anyPair)
	case strings.HasPrefix(k, PrefixLabel):
		return setText(&s.Labels, k[len(PrefixLabel):], raw, isValidLabel)
	}
	return false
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

func setText(m *map[string]string, key string, raw []byte, good func(k, v string) bool) bool {
	v, err := stmt.Text(raw)
	if err != nil || !good(key, v) {
		return false
	}
	if *m == nil {
		*m = map[string]string{}
	}
	(*m)[key] = v
	return true
}

// OpsFrom returns the ops that turn old into s, in canonical order and without the generation. A
// zero value removes its key.
func (s *Spec) OpsFrom(old *Spec) ([]Op, error) {
	var d differ
	diffValue(&d, keyName, old.Name, s.Name)
	diffValue(&d, keyPack, old.Pack, s.Pack)
	diffValue(&d, keyReplicas, uint64(old.Replicas), uint64(s.Replicas))
	diffValue(&d, keyPhase, old.phaseValue(), s.phaseValue())
	diffValue(&d, keyRestart, old.Restart, s.Restart)
	diffValue(&d, keyRecreate, old.Recreate, s.Recreate)
	diffValue(&d, keyVCPU, uint64(old.VCPU), uint64(s.VCPU))
	diffValue(&d, keyMemory, old.MemoryBytes, s.MemoryBytes)
	d.diffReservation(old.Reservation, s.Reservation)
	diffValue(&d, keyDisk, old.DiskBytes, s.DiskBytes)
	diffValue(&d, keyDiskName, old.Disk, s.Disk)
	diffList(&d, keySSH, old.SSHKeys, s.SSHKeys)
	diffList(&d, keyExpose, old.Expose, s.Expose)
	diffValue(&d, keyRegion, old.Region, s.Region)
	diffList(&d, keyOperators, old.Operators, s.Operators)
	diffValue(&d, keyAnyHost, old.AnyHost, s.AnyHost)
	diffValue(&d, keyPublicChain, old.PublicChain, s.PublicChain)
	diffValue(&d, keyPrivate, old.Private, s.Private)
	diffList(&d, keyNetworks, old.Networks, s.Networks)
	d.diffGrant(old.Grant, s.Grant)
	d.diffFence(old, s)
	diffList(&d, keyDomains, old.Domains, s.Domains)
	diffList(&d, keyLeaving, old.Leaving, s.Leaving)
	diffList(&d, keyKitKeys, old.KitKeys, s.KitKeys)
	diffValue(&d, keyOrigin, old.Origin, s.Origin)
	diffList(&d, keyBuild, old.Build, s.Build)
	diffList(&d, keyNeeds, old.Needs, s.Needs)
	diffList(&d, keyPackProofs, old.PackProofs, s.PackProofs)
	diffValue(&d, keyPartition, old.Partition, s.Partition)
	diffList(&d, keyVoters, old.Voters, s.Voters)
	diffValue(&d, keyTerm, old.Term, s.Term)
	diffValue(&d, keyGPU, old.GPU, s.GPU)
	diffList(&d, keyHeldFor, old.HeldFor, s.HeldFor)
	diffValue(&d, keyReplicate, old.Replicate, s.Replicate)
	diffValue(&d, keyCopies, uint64(old.Copies), uint64(s.Copies))
	diffOrders(&d, prefixMove, old.Moves, s.Moves)
	diffOrders(&d, prefixTakeover, old.Takeovers, s.Takeovers)
	d.diffJobs(old.Jobs, s.Jobs)
	diffValue(&d, keyJobsPaused, old.JobsPaused, s.JobsPaused)
	diffValue(&d, keySleep, old.Sleep, s.Sleep)
	diffValue(&d, keyPaused, old.Paused, s.Paused)
	d.diffRestores(old.Restores, s.Restores)
	d.diffFallback(&old.Fallback, &s.Fallback)
	d.diffBackups(old.Backups, s.Backups)
	d.diffMap(prefixEnv, old.Env, s.Env)
	d.diffMap(PrefixLabel, old.Labels, s.Labels)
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

// phaseValue returns the phase, or "" for the default.
func (s *Spec) phaseValue() string {
	if s.Phase == PhaseRunning {
		return ""
	}
	return string(s.Phase)
}

// differ collects the ops between two specs.
type differ struct {
	ops []Op
	err error
}

// addOp adds an op. A nil value removes the key.
func (d *differ) addOp(key string, v []byte) {
	if d.err != nil {
		return
	}
	if v == nil {
		v = []byte(cborNull)
	}
	if err := stmt.CheckCanonical(v); err != nil {
		d.err = fmt.Errorf("%w: %.32s: %w", stmt.ErrInvalid, key, err)
	} else if len(key) > MaxKey || len(v) > MaxValue {
		d.err = fmt.Errorf("%w: %.32q %w (%d bytes, at most %d)", stmt.ErrInvalid, key, ErrValueTooLarge, len(v), MaxValue)
	}
	d.ops = append(d.ops, Op{Key: key, Value: v})
}

// diffUnknown adds an op for a key in Spec.Unknown. If a known field has an op for the same key,
// the field's value wins over v, and either value wins over a removal.
func (d *differ) diffUnknown(key string, v []byte) {
	i := FindOp(d.ops, key)
	switch {
	case i >= 0 && (v == nil || !IsNull(d.ops[i].Value)):
		return
	case i >= 0:
		d.ops = slices.Delete(d.ops, i, i+1)
	}
	d.addOp(key, v)
}

// diffValue compares a number, a text or a flag.
func diffValue[T comparable](d *differ, key string, old, now T) {
	var zero T
	if old != now {
		d.setOrRemove(key, now, now == zero)
	}
}

func diffList[T comparable](d *differ, key string, old, now []T) {
	if !slices.Equal(old, now) {
		d.setOrRemove(key, now, len(now) == 0)
	}
}

func (d *differ) setOrRemove(key string, v any, remove bool) {
	if remove {
		d.addOp(key, nil)
		return
	}
	b, err := stmt.Marshal(v)
	if d.err == nil && err != nil {
		d.err = fmt.Errorf("%w: %s: %w", stmt.ErrInvalid, key, err)
	}
	d.addOp(key, b)
}

// addStruct adds an op that sets key to v. If v is not valid, format and args describe it in the error.
func (d *differ) addStruct(key string, v any, isValid bool, format string, args ...any) {
	b, err := stmt.Marshal(v)
	if d.err == nil && (err != nil || !isValid) {
		d.err = fmt.Errorf("%w: %s", stmt.ErrInvalid, fmt.Sprintf(format, args...))
	}
	d.addOp(key, b)
}

// removeMissing removes the keys of the entries that only old has.
func removeMissing[K string | int, V any](d *differ, prefix string, old, now map[K]V) {
	for k := range old { // any order: sorted at the end
		if _, has := now[k]; !has {
			d.addOp(prefix+fmt.Sprint(k), nil)
		}
	}
}

// diffMap compares two maps. Each entry is a key of the document, even if its value is empty.
func (d *differ) diffMap(prefix string, old, now map[string]string) {
	for k, v := range now { // any order: sorted at the end
		if was, had := old[k]; !had || was != v {
			d.addOp(prefix+k, stmt.AppendText(nil, v))
		}
	}
	removeMissing(d, prefix, old, now)
}

// NeedsOwner reports whether ops change the partition contract or the voters, or overrule the
// voters by a takeover. Only the owner may do so: two authors could each let a different replica run.
// Only the owner chooses the hosts, the fence and the grant, too, and shows the chain to the world. A delegate that
// could set domains could take a name from another instance.
func NeedsOwner(ops []Op) bool {
	return slices.ContainsFunc(ops, func(op Op) bool {
		return op.Key == keyPartition || op.Key == keyVoters || op.Key == keyTerm || strings.HasPrefix(op.Key, prefixTakeover) ||
			op.Key == keyOperators || op.Key == keyLeaving || op.Key == keyAnyHost || op.Key == PrefixLabel+HostsLabel || op.Key == keyPublicChain ||
			op.Key == keyPrivate || op.Key == keyNetworks ||
			op.Key == keyGrant || op.Key == keyDomains || op.Key == KeyFence || op.Key == PrefixLabel+fence.Label || op.Key == keyOlderLabel || op.Key == KeyTurns
	})
}

const KeyTurns, KeyMarks = "turns", "marks"
