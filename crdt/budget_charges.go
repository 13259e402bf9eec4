package crdt

import (
	"cmp"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// The cost of a statement is an upper bound of the memory that it takes with its decoded form, its
// entries in the index and in a View, and also of its bytes in a log that is due for compaction. All
// nodes must use the same numbers: docs/reference/wire.md has them. A test compares them with the real heap.
const (
	memberCost    = 8 << 10 // the admissions of a member, and its entries in all maps
	statementCost = 1 << 10
	byteCost      = 3
	mapCost       = 256
	valueCost     = 64
	rootCost      = 3 << 10  // the document and its Spec
	depthCost     = 48       // a change remembers the actors before it
	baseCost      = 16 << 10 // more than its memory, because every View sorts all base names
)

// chargeClass orders a member's statements by kind. A statement never depends on a later one.
type chargeClass int

const (
	chargeOwner chargeClass = iota
	chargeNode
	chargeVouch
	chargeListedRoot
	chargeUnlistedRoot
	chargeSecret
	chargeRival
	chargeChange
	chargeClaim
	chargeBase
	chargePublication
	chargeSealed
)

// charge is a statement that counts against a budget. The fields after class are its name, so two
// charges compare equal if one statement replaces the other.
type charge struct {
	rec
	cost  uint64
	class chargeClass
	doc   appspec.DocID
	name  string     // of a secret or base, or the ID of a rival
	key   stmt.Key   // the owner in a claim, or the node in a vouch
	index int        // the slot of a claim or publication, or a change's depth
	page  *ownerStmt // an owner statement, which sorts before all that it subsumes
}

func (c charge) compare(o charge) int {
	if c.class == chargeOwner && o.class == chargeOwner {
		return compareOwnerStmts(c.page, o.page)
	}
	return cmp.Or(cmp.Compare(c.class, o.class), compareDocs(c.doc, o.doc), cmp.Compare(c.name, o.name), c.key.Compare(o.key), cmp.Compare(c.index, o.index))
}

// priced returns c with its cost.
func (c charge) priced() charge {
	c.cost = statementCost + byteCost*uint64(len(c.raw))
	if st, err := stmt.Reread(c.raw); err == nil { // it was decoded on arrival
		n := stmt.CountContents(st.Body)
		c.cost += mapCost*uint64(n.Maps) + valueCost*uint64(n.Others)
	}
	switch c.class {
	case chargeListedRoot, chargeUnlistedRoot:
		c.cost += rootCost
	case chargeChange:
		c.cost += depthCost * uint64(c.index)
	case chargeBase:
		c.cost += baseCost
	}
	return c
}

// fixedCost is the part of a budget that the member statements about key take.
func (s *State) fixedCost(key stmt.Key) uint64 {
	if removal, ok := s.members.disowned[key]; ok {
		return memberCost + statementCost + byteCost*uint64(len(removal.raw))
	}
	return memberCost
}

func (s *State) rootClass(owner stmt.Key, id appspec.DocID) chargeClass {
	if o := s.owners[owner]; o != nil && o.live[id] {
		return chargeListedRoot
	}
	return chargeUnlistedRoot
}

// chargesOf returns the stored statements that count against the budget of key, in order.
func (s *State) chargesOf(key stmt.Key) []charge {
	var out []charge
	add := func(c charge) { out = append(out, c.priced()) }
	if o := s.owners[key]; o != nil {
		for _, st := range o.stmts { // any order: sorted below
			add(charge{rec: st.rec, class: chargeOwner, page: st})
		}
	}
	if n := s.nodes.get(key); n != nil {
		add(charge{rec: n.rec, class: chargeNode})
	}
	vouches, _ := s.vouchers.get(key)
	for i, r := range vouches.recs {
		add(charge{rec: r, class: chargeVouch, key: vouches.List[i].Node})
	}
	for id := range s.docsOf[key] { // any order: sorted below
		d := s.docs.get(id)
		add(charge{rec: d.root.rec, class: s.rootClass(key, id), doc: id})
		for _, r := range d.rivals {
			add(charge{rec: r.rec, class: chargeRival, doc: id, name: string(r.id[:])})
		}
		for _, c := range d.order[1:] {
			add(charge{rec: c.rec, class: chargeChange, doc: id, index: c.depth})
		}
		for name, r := range s.secrets[id] { // any order: sorted below
			add(charge{rec: r.rec, class: chargeSecret, doc: id, name: name})
		}
	}
	for _, c := range s.byNode.get(key) {
		add(charge{rec: c.rec, class: chargeClaim, doc: c.key.doc, key: c.key.owner, index: c.key.slot})
	}
	for _, name := range s.baseNames[key] {
		add(charge{rec: s.bases[baseKey{key, name}].rec, class: chargeBase, name: name})
	}
	published, _ := s.publications.get(key)
	for _, p := range published {
		add(charge{rec: p.rec, class: chargePublication, index: p.Slot})
	}
	sealed, _ := s.sealed.get(key)
	for _, w := range sealed {
		add(charge{rec: w.rec, class: chargeSealed, index: int(w.Slot)})
	}
	slices.SortFunc(out, charge.compare)
	return out
}

// chargeFor returns the charge of a new statement, and a filter for the charges of other names that
// the statement would remove. ok is false if the statement cannot be stored now for another reason.
func (s *State) chargeFor(st *stmt.Statement, read *Decoded) (add charge, replaces func(charge) bool, ok bool) {
	add, replaces = charge{rec: recOf(st)}, func(charge) bool { return false }
	if read.err != nil {
		return add, nil, false
	}
	switch st.Kind {
	case stmt.KindOwner:
		add.page = newOwnerStmt(st, read)
		replaces = func(c charge) bool {
			if c.class == chargeOwner {
				return !c.page.opaque && add.page.covers(c.page)
			}
			return (c.class != chargeClaim || c.key == st.Author) && c.doc != appspec.DocID{} && slices.Contains(read.owner.Dead, c.doc)
		}
	case stmt.KindNode:
		add.class, replaces = chargeNode, func(c charge) bool { return c.class == chargeClaim && c.isBefore(read.floor) }
	case stmt.KindSpec:
		add.doc = read.spec.instanceID(st.Author)
		d := s.docs.get(add.doc)
		if d != nil && d.hasBeaten(add.rec, read.spec) {
			add.class, add.name = chargeRival, string(st.ID[:])
			return add.priced(), replaces, d.isRival(readContender(add.rec, read.spec))
		}
		add.class = s.rootClass(st.Author, add.doc)
		if !read.spec.isRoot() {
			if d == nil || d.findChange(st.Deps[0]) == nil {
				return add, nil, false
			}
			add.class, add.index = chargeChange, d.findChange(st.Deps[0]).depth+1
		}
		replaces = func(c charge) bool { return c.class == chargeChange && c.doc == add.doc && c.index > add.index }
	case stmt.KindSecret:
		add.class, add.doc, add.name = chargeSecret, read.secret.instanceID(st.Author), read.secret.Name
		if s.docs.get(add.doc) == nil {
			return add, nil, false
		}
	case stmt.KindClaim:
		add.class, add.doc, add.key, add.index = chargeClaim, read.claim.Instance, read.claim.Owner, read.claim.Slot
	case stmt.KindVouch:
		add.class, add.key = chargeVouch, read.vouch.Node
	case stmt.KindBase:
		add.class, add.name = chargeBase, read.base.Name
	case stmt.KindPublish:
		add.class, add.index = chargePublication, read.publication.Slot
	case stmt.KindSealed:
		add.class, add.index = chargeSealed, int(read.sealed.Slot)
	default:
		return add, nil, false
	}
	return add.priced(), replaces, true
}

// dropCharged removes a statement of key, and those that depend on it.
func (s *State) dropCharged(key stmt.Key, c charge) {
	switch c.class {
	case chargeOwner:
		s.dropOwnerStatement(key, c.id)
	case chargeNode:
		s.ids.drop(c.id)
		s.nodes.delete(key)
		s.dirtyNode[key] = struct{}{}
	case chargeVouch:
		old, _ := s.vouchers.get(key)
		at := slices.IndexFunc(old.recs, func(r rec) bool { return r.id == c.id })
		s.ids.drop(c.id)
		s.setVoucher(voucher{appspec.Vouches{By: key, List: slices.Concat(old.List[:at], old.List[at+1:])}, slices.Concat(old.recs[:at], old.recs[at+1:])})
	case chargeListedRoot, chargeUnlistedRoot:
		s.dropDoc(s.docs.get(c.doc))
	case chargeSecret:
		s.dropSecret(c.doc, c.name)
	case chargeRival:
		d := s.writableDoc(s.docs.get(c.doc))
		s.setRivals(d, lists.Filter(d.rivals, func(r *contender) bool { return r.id != c.id }))
	case chargeChange:
		d := s.writableDoc(s.docs.get(c.doc))
		s.keepChain(d, d.order[:c.index])
	case chargeClaim:
		s.dropClaim(claimKey{key, c.doc, c.key, c.index})
	case chargeBase:
		s.dropBase(baseKey{key, c.name})
	case chargePublication:
		s.dropPublications(key, func(slot int) bool { return slot == c.index })
	case chargeSealed:
		s.dropSealed(key, func(slot int) bool { return slot == c.index })
	}
}

// dropOwnerStatement may forget a deletion. Only an owner that exceeds its budget with owner
// statements alone can cause that, and it affects nobody else.
func (s *State) dropOwnerStatement(key stmt.Key, id stmt.ID) {
	o := s.writableOwner(key)
	delete(o.stmts, id)
	s.ids.drop(id)
	s.owners[key], o.closed = o, false
	for _, st := range o.stmts { // any order: independent
		st.redundant = false
		for _, other := range o.stmts { // any order: one is enough
			st.redundant = st.redundant || st.opaque && other != st && other.covers(st)
		}
	}
	s.refreshOwner(key, o)
	s.refreshDeleted(key, o)
}
