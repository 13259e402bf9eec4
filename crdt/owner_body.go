package crdt

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// ownerBody is the body of an owner statement: live and deleted instances, and listed and removed
// devices. Each list is strictly ascending, and nothing is in both lists of a pair. An instance is
// live if some stored statement lists it in Live and none in Dead. The same goes for devices.
type ownerBody struct {
	Live    []appspec.DocID `cbor:"live,omitempty"`
	Dead    []appspec.DocID `cbor:"dead,omitempty"`
	Devices []deviceBody    `cbor:"devices,omitempty"`
	Gone    []stmt.Key      `cbor:"gone,omitempty"`
	Cutoff  *cutoffBody     `cbor:"cut,omitempty"` // only without the other fields
}

func decodeOwner(st *stmt.Statement) (b ownerBody, opaque bool, err error) {
	if err := stmt.Unmarshal(st.Body, &b); err != nil {
		return b, false, fmt.Errorf("%w: %w", stmt.ErrInvalid, err)
	}
	for _, list := range [][]appspec.DocID{b.Live, b.Dead} {
		for i := 1; i < len(list); i++ {
			if compareDocs(list[i-1], list[i]) >= 0 {
				return b, false, fmt.Errorf("%w: instances out of order or repeated", stmt.ErrInvalid)
			}
		}
	}
	for _, d := range b.Live {
		if _, both := slices.BinarySearchFunc(b.Dead, d, compareDocs); both {
			return b, false, fmt.Errorf("%w: instance %s both live and dead", stmt.ErrInvalid, d)
		}
	}
	if err := cmp.Or(b.checkDevices(st.Author), b.checkCutoff(st.Epoch)); err != nil {
		return b, false, err
	}
	again, err := stmt.Marshal(b)
	return b, string(again) != string(st.Body), err
}

// subsumes reports whether b contains every fact of o, which makes o unnecessary. b must have all
// of o's deletions, and must list each of o's live instances as live or dead.
func (b ownerBody) subsumes(o ownerBody) bool {
	has := func(list []appspec.DocID, d appspec.DocID) bool {
		_, ok := slices.BinarySearchFunc(list, d, compareDocs)
		return ok
	}
	for _, d := range o.Dead {
		if !has(b.Dead, d) {
			return false
		}
	}
	for _, d := range o.Live {
		if !has(b.Live, d) && !has(b.Dead, d) {
			return false
		}
	}
	return b.subsumesDevices(o)
}

// pageBits returns a bit for each page on which b lists an instance, live or dead.
func (b ownerBody) pageBits() (set uint64) {
	for _, list := range [][]appspec.DocID{b.Live, b.Dead} {
		for _, d := range list {
			set |= 1 << pageOf(d)
		}
	}
	return set
}

// deletions is a View's entry for an owner that has deleted instances.
type deletions struct {
	pages     [][]appspec.DocID
	isPartial bool // a cutoff has replaced some pages
}

// Deleted reports whether owner's statements list the instance as deleted. It does not check that
// the instance ever belonged to owner. It reports false for a closed owner, and after a cutoff has
// replaced the listing. A node therefore never erases data because of a cutoff.
func (v *View) Deleted(owner stmt.Key, id string) bool {
	known, _ := v.deleted.get(owner)
	if len(known.pages) == 0 {
		return false
	}
	d, err := appspec.ParseDocID(id)
	return err == nil && slices.ContainsFunc(known.pages, func(dead []appspec.DocID) bool { return slices.Contains(dead, d) })
}

// refreshDeleted records owner's deletions for the next View. o is nil if the owner has no
// statements.
func (s *State) refreshDeleted(owner stmt.Key, o *ownerState) {
	var known deletions
	if o != nil && !o.closed && len(o.dead) > 0 {
		known.pages = [][]appspec.DocID{o.witnessed}
		for _, st := range o.stmts { // any order: a set
			if len(st.body.Dead) > 0 {
				known.pages = append(known.pages, st.body.Dead)
			}
			known.isPartial = known.isPartial || st.body.Cutoff != nil && st.round > 1
		}
	}
	if known.pages == nil {
		s.deleted.delete(owner)
		return
	}
	s.deleted.set(owner, known)
}
