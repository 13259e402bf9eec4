package crdt

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/stmt"
)

// Base is a publisher's name for a base.
type Base struct {
	Publisher stmt.Key
	Name, CID string
	Epoch     uint64
	Seq       uint64
}

type baseKey struct {
	publisher stmt.Key
	name      string
}

type baseReg struct {
	rec
	cid string
}

func (s *State) applyBase(st *stmt.Statement, read *Decoded) (bool, error) {
	b := read.base
	if b.Name == "" || len(b.Name) > stmt.MaxBaseName || b.CID == "" || len(b.CID) > stmt.MaxBaseName {
		return false, fmt.Errorf("%w: base name or CID missing or too long", stmt.ErrInvalid)
	}
	k := baseKey{st.Author, b.Name}
	r := recOf(st)
	if old := s.bases[k]; old != nil {
		if !r.supersedes(old.rec) {
			return false, fmt.Errorf("%w: base %q of %s", ErrStale, b.Name, st.Author)
		}
		s.ids.drop(old.id)
	} else if err := s.makeBaseRoom(k); err != nil {
		return false, err
	} else {
		s.baseNames[st.Author] = append(slices.Clip(s.baseNames[st.Author]), b.Name)
	}
	s.bases[k] = &baseReg{rec: r, cid: b.CID}
	s.dirtyBases = true
	return true, nil
}

func (s *State) dropBase(k baseKey) {
	s.ids.drop(s.bases[k].id)
	delete(s.bases, k)
	names := slices.DeleteFunc(slices.Clone(s.baseNames[k.publisher]), func(name string) bool { return name == k.name })
	s.baseNames[k.publisher] = names
	if len(names) == 0 {
		delete(s.baseNames, k.publisher)
	}
	s.dirtyBases = true
}

func (s *State) buildBases() []Base {
	out := s.vouchedBases()
	for k, b := range s.bases {
		if s.members.isEnded(k.publisher) && !s.members.hasRole(s.root, k.publisher, stmt.RoleNode) {
			continue
		}
		out = append(out, Base{Publisher: k.publisher, Name: k.name, CID: b.cid, Epoch: b.epoch, Seq: b.seq})
	}
	slices.SortFunc(out, func(a, b Base) int {
		return cmp.Or(strings.Compare(a.Name, b.Name), a.Publisher.Compare(b.Publisher))
	})
	return out
}

// A base name can outlive the node that published it: the revocation of the node lists the names
// that still count. All other names go with the node, which removes a hostile publisher's names.

// vouchedBases returns the base names of removed nodes that every revocation of the node lists.
func (s *State) vouchedBases() []Base {
	ms := &s.members
	listed := map[stmt.Key][][]stmt.BaseBody{} // by node, one list per revocation
	note := func(key stmt.Key, r rec) {
		m, _ := memberBodyOf(r) // it was decoded on arrival
		listed[key] = append(listed[key], *cmp.Or(m.Bases, new([]stmt.BaseBody)))
	}
	for k, r := range ms.revokes { // any order: an intersection
		if k.role == "" || k.role == stmt.RoleNode {
			note(k.key, r)
		}
	}
	for key, r := range ms.disowned { // any order: as above
		note(key, r)
	}
	out := []Base{}
	for key, lists := range listed { // any order: the caller sorts
		for i, b := range lists[0] {
			if b.Name == "" || len(b.Name) > stmt.MaxBaseName || b.CID == "" || len(b.CID) > stmt.MaxBaseName || s.bases[baseKey{key, b.Name}] != nil ||
				slices.ContainsFunc(lists[0][:i], func(o stmt.BaseBody) bool { return o.Name == b.Name }) ||
				slices.ContainsFunc(lists[1:], func(l []stmt.BaseBody) bool { return !slices.Contains(l, b) }) {
				continue
			}
			out = append(out, Base{Publisher: key, Name: b.Name, CID: b.CID})
		}
	}
	return out
}

// BasesOf returns a node's first stmt.MaxBases base names, for a revocation that preserves them.
func (v *View) BasesOf(node stmt.Key) []stmt.BaseBody {
	var out []stmt.BaseBody
	for _, b := range v.bases {
		if b.Publisher == node && len(out) < stmt.MaxBases {
			out = append(out, stmt.BaseBody{Name: b.Name, CID: b.CID})
		}
	}
	return out
}
