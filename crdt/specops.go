package crdt

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/stmt"
)

// encode returns the canonical bytes of b.
func (b *specBody) encode() ([]byte, error) {
	size, n := 256+len(b.Delegates)*34, 4
	for _, op := range b.Ops {
		size += 3 + len(op.Key) + len(op.Value)
	}
	for _, has := range []bool{!b.Owner.IsZero(), !b.isRoot(), len(b.Delegates) > 0} {
		if has {
			n++
		}
	}
	out := stmt.AppendMap(make([]byte, 0, size), n)
	out = stmt.AppendBytes(stmt.AppendText(out, "act"), b.Actor[:])
	out = stmt.AppendUint(stmt.AppendText(out, "ctr"), b.Counter)
	out = stmt.AppendBytes(stmt.AppendText(out, "dev"), b.Device[:])
	out = stmt.AppendMap(stmt.AppendText(out, "ops"), len(b.Ops))
	for _, op := range b.Ops {
		out = append(stmt.AppendText(out, op.Key), op.Value...)
	}
	if !b.Owner.IsZero() {
		out = stmt.AppendBytes(stmt.AppendText(out, "own"), b.Owner[:])
	}
	if !b.isRoot() {
		out = stmt.AppendBytes(stmt.AppendText(out, "root"), b.Root[:])
	}
	if len(b.Delegates) > 0 {
		out = stmt.AppendArray(stmt.AppendText(out, "delegates"), len(b.Delegates))
		for _, k := range b.Delegates {
			out = stmt.AppendBytes(out, k[:])
		}
	}
	return out, stmt.CheckCanonical(out)
}

// opsFrom returns the ops that turn old into s, in canonical order and without the generation. A
// zero value removes its key.
func (s *Spec) opsFrom(old *Spec) ([]Op, error) {
	var d differ
	d.diffText(keyName, old.Name, s.Name)
	d.diffText(keyPack, old.Pack, s.Pack)
	d.diffUint(keyReplicas, uint64(old.Replicas), uint64(s.Replicas))
	d.diffText(keyPhase, old.phaseValue(), s.phaseValue())
	d.diffUint(keyRestart, old.Restart, s.Restart)
	d.diffUint(keyRecreate, old.Recreate, s.Recreate)
	d.diffUint(keyVCPU, uint64(old.VCPU), uint64(s.VCPU))
	d.diffUint(keyMemory, old.MemoryBytes, s.MemoryBytes)
	d.diffUint(keyDisk, old.DiskBytes, s.DiskBytes)
	d.diffText(keyDiskName, old.Disk, s.Disk)
	diffList(&d, keySSH, old.SSHKeys, s.SSHKeys)
	diffList(&d, keyExpose, old.Expose, s.Expose)
	d.diffText(keyRegion, old.Region, s.Region)
	diffList(&d, keyOperators, old.Operators, s.Operators)
	d.diffText(keyPartition, old.Partition, s.Partition)
	diffList(&d, keyVoters, old.Voters, s.Voters)
	d.diffUint(keyTerm, old.Term, s.Term)
	d.diffText(keyGPU, old.GPU, s.GPU)
	d.diffMap(prefixEnv, old.Env, s.Env)
	d.diffMap(prefixLabel, old.Labels, s.Labels)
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
	sortOps(d.ops)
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
		v = []byte{0xf6}
	}
	if err := stmt.CheckCanonical(v); err != nil {
		d.err = fmt.Errorf("%w: %.32s: %w", ErrInvalid, key, err)
	} else if len(key) > maxKey || len(v) > MaxValue {
		d.err = fmt.Errorf("%w: %.32q is too large (%d bytes, at most %d)", ErrInvalid, key, len(v), MaxValue)
	}
	d.ops = append(d.ops, Op{Key: key, Value: v})
}

// diffUnknown adds an op for a key in Spec.Unknown. If a known field has an op for the same key,
// the field's value wins over v, and either value wins over a removal.
func (d *differ) diffUnknown(key string, v []byte) {
	i := slices.IndexFunc(d.ops, func(op Op) bool { return op.Key == key })
	switch {
	case i >= 0 && (v == nil || !isNull(d.ops[i].Value)):
		return
	case i >= 0:
		d.ops = slices.Delete(d.ops, i, i+1)
	}
	d.addOp(key, v)
}

func (d *differ) diffUint(key string, old, now uint64) {
	switch {
	case old == now:
	case now == 0:
		d.addOp(key, nil)
	default:
		d.addOp(key, stmt.AppendUint(nil, now))
	}
}

func (d *differ) diffText(key, old, now string) {
	switch {
	case old == now:
	case now == "":
		d.addOp(key, nil)
	default:
		d.addOp(key, stmt.AppendText(nil, now))
	}
}

// diffMap compares two maps. Each entry is a key of the document, even if its value is empty.
func (d *differ) diffMap(prefix string, old, now map[string]string) {
	for k, v := range now { // any order: sorted at the end
		if was, had := old[k]; !had || was != v {
			d.addOp(prefix+k, stmt.AppendText(nil, v))
		}
	}
	for k := range old { // any order: sorted at the end
		if _, has := now[k]; !has {
			d.addOp(prefix+k, nil)
		}
	}
}

func diffList[T comparable](d *differ, key string, old, now []T) {
	switch {
	case slices.Equal(old, now):
	case len(now) == 0:
		d.addOp(key, nil)
	default:
		b, err := stmt.Marshal(now)
		if d.err == nil && err != nil {
			d.err = fmt.Errorf("%w: %s: %w", ErrInvalid, key, err)
		}
		d.addOp(key, b)
	}
}

// compareOpKeys is the canonical order of keys: the shorter first.
func compareOpKeys(a, b string) int {
	if len(a) != len(b) {
		return len(a) - len(b)
	}
	return strings.Compare(a, b)
}

func sortOps(ops []Op) {
	slices.SortFunc(ops, func(a, b Op) int { return compareOpKeys(a.Key, b.Key) })
}
