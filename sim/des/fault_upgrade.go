package des

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/sim/chance"
)

// Daemons and owners' tools each come in two versions. The newer ones publish fields that the older
// ones do not know: in node records, in claims and in specs.

// newerKey is the name of the field that only the newer versions know.
const newerKey = "tpm"

// newerFields records what was published under newerKey, which all nodes must keep.
type newerFields struct {
	spec map[string][]byte // the last value, by instance
	regs map[registerID]stmt.ID
}

// registerID identifies a node's record or, with a slot, one of its claims.
type registerID struct {
	node int32
	claimTarget
}

// claimTarget is the slot of a claim. It is zero for a node record.
type claimTarget struct {
	instance appspec.DocID
	slot     uint64
}

func (r registerID) compare(o registerID) int {
	return cmp.Or(cmp.Compare(r.node, o.node), bytes.Compare(r.instance[:], o.instance[:]), cmp.Compare(r.slot, o.slot))
}

// Upgrade stops a node's daemon, and starts it in the other version after d.
func (s *Sim) Upgrade(i int, d time.Duration) {
	s.Crash(i, false)
	s.nodes[i].isNewer = !s.nodes[i].isNewer
	s.Do(d, func() { s.Start(i) })
	s.Seen["upgrade"]++
}

func (n *node) versionName() string {
	if n.isNewer {
		return "sim-later"
	}
	return "sim"
}

// newRegisters returns n's registers for a new start, in its daemon's version.
func (n *node) newRegisters(stored uint64) *crdt.Registers {
	r := crdt.NewRegisters(n.priv, n.sim.network, stored)
	if n.isNewer {
		life := chance.Draw(n.sim.cfg.Seed, useVersion, uint64(n.i), uint64(n.life))
		r.Further(func(_ stmt.Kind, body []byte) []byte { return n.sim.addNewerField(body, life) })
	}
	return r
}

func (s *Sim) addNewerField(body []byte, what uint64) []byte {
	type field struct{ key, value []byte }
	value := stmt.AppendMap(nil, 1)
	value = stmt.AppendBytes(stmt.AppendText(value, "quote"), binary.BigEndian.AppendUint64(nil, what))
	fields := []field{{[]byte(newerKey), value}}
	err := stmt.Fields(body, func(k, v []byte) error {
		fields = append(fields, field{k, v})
		return nil
	})
	if err != nil {
		s.engineError("add a newer version's field: %v", err)
	}
	slices.SortFunc(fields, func(a, b field) int { return cmp.Or(cmp.Compare(len(a.key), len(b.key)), bytes.Compare(a.key, b.key)) })
	out := stmt.AppendMap(nil, len(fields))
	for _, f := range fields {
		out = append(stmt.AppendText(out, string(f.key)), f.value...)
	}
	return out
}

// Extend makes an owner with a newer tool add a field to an instance, through a node.
func (s *Sim) Extend(ownerNo, i int, id string) {
	s.Seen["an owner said what this version does not know"]++
	value := stmt.AppendUint(nil, uint64(s.Seen["an owner said what this version does not know"]))
	s.versions.spec[id] = value
	s.changeInstance(ownerNo, i, id, func(spec *appspec.Spec) {
		if spec.Unknown == nil {
			spec.Unknown = map[string][]byte{}
		}
		spec.Unknown[newerKey] = value
	})
}

// withOlderTool wraps a change so that a tool of the older version makes it.
func (s *Sim) withOlderTool(change func(*appspec.Spec)) func(*appspec.Spec) {
	return func(spec *appspec.Spec) {
		before := spec.Unknown
		change(spec)
		if _, more := before[newerKey]; more {
			s.Seen["an owner changed an instance that has what this version does not know"]++
		}
		if s.cfg.Mutant == StripsUnknown && len(before) == len(spec.Unknown) {
			spec.Unknown = nil
		}
	}
}

// trackNewerFields records which of n's statements, now on disk, have the newer field.
func (n *node) trackNewerFields(vs []stmt.Verified) {
	v := &n.sim.versions
	for _, one := range vs {
		st := one.Statement()
		if st.Author != n.key || n.isLiar {
			continue
		}
		of, further, gone := n.inspectStatement(st)
		delete(v.regs, of)
		if further && !gone {
			v.regs[of] = st.ID
			n.sim.Seen["a node said what the earlier version does not know"]++
		}
	}
}

// inspectStatement returns the register of a statement, whether it has the newer field, and whether
// it withdraws a claim.
func (n *node) inspectStatement(st *stmt.Statement) (of registerID, further, gone bool) {
	of.node = n.i
	err := stmt.Fields(st.Body, func(k, v []byte) (err error) {
		switch string(k) {
		case newerKey:
			further = true
		case "gone":
			gone = true
		case "slot":
			of.slot, err = stmt.Uint(v)
		case "inst":
			var id []byte
			if id, err = stmt.Bytes(v); err == nil {
				copy(of.instance[:], id)
			}
		}
		return err
	})
	if err != nil {
		n.sim.engineError("%v: its own %s statement: %v", n, st.Kind, err)
	}
	return of, further, gone
}

func (n *node) mutateBatch(b batch) batch {
	if n.sim.cfg.Mutant != RefusesUnknown || n.isNewer {
		return b
	}
	return newBatch(slices.DeleteFunc(slices.Clone(b.vs), func(v stmt.Verified) bool {
		_, further, _ := n.inspectStatement(v.Statement())
		return further
	}))
}

// CheckUnknown checks that all honest nodes keep the fields of the newer version, byte for byte.
// Call it once statements have had time to spread.
func (s *Sim) CheckUnknown() {
	lives := map[string]bool{}
	for _, o := range s.owners {
		for _, spec := range o.author.Instances() {
			lives[spec.ID] = true
		}
	}
	for _, n := range s.onePerState() {
		for _, of := range slices.SortedFunc(maps.Keys(s.versions.regs), registerID.compare) {
			id := s.versions.regs[of]
			o := s.nodes[of.node]
			if !o.isUp || o.isAsleep(s.now) || o.isLiar || of.claimTarget != (claimTarget{}) && !lives[of.instance.String()] {
				continue
			}
			if !n.shared.state.Holds(id) {
				s.reportBroken(UnknownKept, "%v lacks a statement of %v, which runs the newer version: %.8s", n, o, id)
				return
			}
		}
		for _, id := range slices.Sorted(maps.Keys(s.versions.spec)) {
			want := s.versions.spec[id]
			spec, _ := n.currentView().view.Instance(id)
			if lives[id] && !bytes.Equal(spec.Unknown[newerKey], want) {
				s.reportBroken(UnknownKept, "%v has the value %x in instance %.8s, but its owner's newer tool wrote %x", n, spec.Unknown[newerKey], id, want)
				return
			}
		}
	}
}
