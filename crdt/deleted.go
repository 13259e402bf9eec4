package crdt

import (
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
)

// Deleted reports whether owner's statements list the instance as deleted. It does not check that
// the instance ever belonged to owner. It reports false for a closed owner.
func (v *View) Deleted(owner stmt.Key, id string) bool {
	pages, _ := v.deleted.get(owner)
	if len(pages) == 0 {
		return false
	}
	d, err := ParseDocID(id)
	return err == nil && slices.ContainsFunc(pages, func(dead []DocID) bool { return slices.Contains(dead, d) })
}

// refreshDeleted records owner's deletions for the next View. o is nil if the owner has no
// statements.
func (s *State) refreshDeleted(owner stmt.Key, o *ownerState) {
	var pages [][]DocID
	if o != nil && !o.closed && len(o.dead) > 0 {
		for _, st := range o.stmts { // any order: a set
			if len(st.body.Dead) > 0 {
				pages = append(pages, st.body.Dead)
			}
		}
	}
	if pages == nil {
		s.deleted.delete(owner)
		return
	}
	s.deleted.set(owner, pages)
}
