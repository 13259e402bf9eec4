package crdt

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"sync"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// The class of an entry tells a replica how to decide whether it needs the statement.
const (
	classSet      = 0 // wanted unless stored
	classRegister = 1 // not wanted if a newer (epoch, seq) of the subject is stored
	classDoc      = 2 // not wanted if a higher epoch of the subject is stored
	classClosed   = 3 // all statements of a closed owner; wanted unless stored
)

// shortID is the part of a statement's ID that anti-entropy sends.
type shortID [16]byte

// UnmarshalCBOR accepts a byte string of exactly 16 bytes.
func (i *shortID) UnmarshalCBOR(b []byte) error {
	var a ActorID
	err := a.UnmarshalCBOR(b)
	*i = shortID(a)
	return err
}

// entry describes one stored statement to a peer.
type entry struct {
	_       struct{} `cbor:",toarray"`
	Subject uint64   // hash of the register, document or key
	ID      shortID
	Class   uint8
	Epoch   uint64
	Seq     uint64
}

func (e entry) compare(o entry) int {
	return cmp.Or(cmp.Compare(e.Subject, o.Subject), slices.Compare(e.ID[:], o.ID[:]))
}

// maxStatements returns how many statements an entry can stand for. A frozen document has three.
func (e entry) maxStatements() int {
	if e.Class == classClosed {
		return maxOwnerStatements
	}
	return 3
}

// indexItem is an entry with its statements. Most have one, a frozen document has its root and
// proof, and a forgotten node has none.
type indexItem struct {
	entry
	raws [][]byte
	rank int // lower ranks are sent first
}

// index lists all statements of a State at one moment, sorted by (Subject, ID). It is immutable.
// Anti-entropy compares two indexes.
type index struct {
	items []indexItem
	byID  map[shortID]int

	once sync.Once
	sum  [sha256.Size]byte // filled by once

	mu    sync.Mutex
	first map[int][]byte // cache of firstLevelDigests by bits; peers of similar size use the same bits
}

func (x *index) totalDigest() [sha256.Size]byte {
	x.once.Do(func() { x.sum = digestOf(x.items) })
	return x.sum
}

// Ranks give the dependency order: a receiver can accept each statement as soon as it arrives.
const (
	rankMember = iota
	rankBase
	rankOwner
	rankSpec               // plus the change's position in its document
	rankSecret = 1<<20 - 1 // after all spec statements
	rankClaim  = 1 << 20
	rankNode   // after claims, because the floor in a node record voids the claims that newer ones replace
)

// SubjectOf hashes a kind and the parts of a name to 64 bits.
func SubjectOf(kind stmt.Kind, parts ...[]byte) uint64 {
	h := sha256.New()
	h.Write([]byte(kind))
	for _, p := range parts {
		h.Write([]byte{byte(len(p))})
		h.Write(p)
	}
	return binary.BigEndian.Uint64(h.Sum(nil))
}

// currentIndex returns the index. After a change it visits every statement, but hashes and sorts
// only the new ones.
func (s *State) currentIndex() *index {
	if s.idx != nil && s.idxChanges == s.changes {
		return s.idx
	}
	s.idx, s.idxChanges = s.buildIndex(s.idx), s.changes
	return s.idx
}

// buildIndex builds an index and reuses the unchanged items of old, which may be nil. It reads maps
// in any order: the items are sorted at the end.
func (s *State) buildIndex(old *index) *index {
	x := newIndexer(old)
	ms := &s.members
	for key, as := range ms.admitted {
		for _, a := range as {
			x.listStatement(a.rec, classSet, rankMember, stmt.KindMember, key[:])
		}
	}
	for k, r := range ms.revokes {
		x.listStatement(r, classSet, rankMember, stmt.KindMember, k.key[:])
	}
	for key, r := range ms.disowned {
		x.listStatement(r, classSet, rankMember, stmt.KindMember, key[:])
	}
	if r := ms.wildcard; r.raw != nil {
		x.listStatement(r, classRegister, rankMember, stmt.KindMember)
	}
	for k, b := range s.bases {
		x.listStatement(b.rec, classRegister, rankBase, stmt.KindBase, k.publisher[:], []byte(k.name))
	}
	for key, o := range s.owners {
		s.indexOwner(x, key, o)
	}
	for id, d := range s.docs.all() {
		s.indexDoc(x, id, d)
	}
	s.indexSecrets(x)
	s.indexRecords(x)
	s.indexVouches(x)
	s.indexPublications(x)
	s.indexSealed(x)
	for key, n := range s.nodes.all() {
		x.listStatement(n.rec, classRegister, rankNode, stmt.KindNode, key[:])
	}
	for _, claims := range s.byNode.all() {
		for _, c := range claims {
			if !x.reuseItem(c.rec, rankClaim) {
				x.addItem(claimSubject(c.key), classRegister, rankClaim, c.rec)
			}
		}
	}
	s.indexForgotten(x)
	return x.mergeItems()
}

// indexer builds an index from an older index and the new items.
type indexer struct {
	old   *index
	ranks []int // for each item of old: its new rank plus one, or 0 to drop it
	fresh []indexItem
}

func newIndexer(old *index) *indexer {
	if old == nil {
		old = &index{}
	}
	return &indexer{old: old, ranks: make([]int, len(old.items))}
}

// listStatement puts r into the new index. It hashes kind and name to a subject only if r is new.
func (x *indexer) listStatement(r rec, class uint8, rank int, kind stmt.Kind, name ...[]byte) {
	if !x.reuseItem(r, rank) {
		x.addItem(SubjectOf(kind, name...), class, rank, r)
	}
}

// reuseItem keeps the old index's item for r, and reports whether there is one.
func (x *indexer) reuseItem(r rec, rank int) bool {
	i, ok := x.old.byID[shortID(r.id[:16])]
	if !ok || len(r.raw) == 0 {
		return false
	}
	// Require the same slice: with another signature, or without bytes, the item differs.
	if raws := x.old.items[i].raws; len(raws) != 1 || &raws[0][0] != &r.raw[0] {
		return false
	}
	x.ranks[i] = rank + 1
	return true
}

// addItem adds an item for r. r.raw is nil for a forgotten node.
func (x *indexer) addItem(subject uint64, class uint8, rank int, r rec) {
	it := indexItem{
		Subject: subject, ID: shortID(r.id[:16]), Class: class, Epoch: r.epoch, Seq: r.seq, rank: rank,
	}
	if r.raw != nil {
		it.raws = [][]byte{r.raw}
	}
	x.fresh = append(x.fresh, it)
}

// mergeItems merges the reused and the new items.
func (x *indexer) mergeItems() *index {
	slices.SortFunc(x.fresh, func(a, b indexItem) int { return a.compare(b.entry) })
	out := &index{items: make([]indexItem, 0, len(x.fresh)+len(x.ranks))}
	fresh := x.fresh
	for i, it := range x.old.items {
		if x.ranks[i] == 0 {
			continue
		}
		for len(fresh) > 0 && fresh[0].compare(it.entry) < 0 {
			out.items, fresh = append(out.items, fresh[0]), fresh[1:]
		}
		it.rank = x.ranks[i] - 1
		out.items = append(out.items, it)
	}
	out.items = append(out.items, fresh...)
	out.byID = make(map[shortID]int, len(out.items))
	for i, it := range out.items {
		out.byID[it.ID] = i
	}
	return out
}

// indexOwner adds an owner's statements. A closed owner has one fixed entry, so that replicas agree
// even if different statements closed it.
func (s *State) indexOwner(x *indexer, key stmt.Key, o *ownerState) {
	if !o.closed {
		for _, st := range o.stmts { // any order: the index is sorted
			x.listStatement(st.rec, classSet, rankOwner, stmt.KindOwner, key[:])
		}
		return
	}
	h := sha256.Sum256(append([]byte("formation/closed/1\x00"), key[:]...))
	it := indexItem{Subject: SubjectOf(stmt.KindOwner, key[:]), ID: shortID(h[:16]), Class: classClosed, rank: rankOwner}
	it.raws = o.rawStatements()
	x.fresh = append(x.fresh, it)
}

func (s *State) indexDoc(x *indexer, id appspec.DocID, d *document) {
	for _, r := range d.rivals { // not reused, because the item had another class while this root counted
		x.addItem(SubjectOf(stmt.KindSpec, id[:]), classSet, rankSpec+1, r.rec)
	}
	if d.proof == nil {
		for i, c := range d.order {
			x.listStatement(c.rec, classDoc, rankSpec+i, stmt.KindSpec, id[:])
		}
		return
	}
	// A frozen document has one fixed entry, so that replicas agree even if their proofs differ.
	h := sha256.Sum256(append([]byte("formation/frozen/1\x00"), d.root.id[:]...))
	it := indexItem{Subject: SubjectOf(stmt.KindSpec, id[:]), ID: shortID(h[:16]), Class: classDoc, Epoch: d.epoch, rank: rankSpec}
	it.raws = rawsOf(d.storedRecords())
	x.fresh = append(x.fresh, it)
}

// rawStatements returns all statements in dependency order.
func (x *index) rawStatements() [][]byte {
	order := slices.Clone(x.items)
	sortForSending(order)
	var out [][]byte
	for _, it := range order {
		out = append(out, it.raws...)
	}
	return out
}

func sortForSending(items []indexItem) {
	slices.SortStableFunc(items, func(a, b indexItem) int { return cmp.Compare(a.rank, b.rank) })
}

// bucketItems returns the items whose subject has n in its first bits.
func (x *index) bucketItems(bits, n int) []indexItem {
	rest := x.itemsFrom(bits, n)
	end := 0
	for end < len(rest) && bucketOf(rest[end].Subject, bits) == n {
		end++
	}
	return rest[:end]
}

// itemsFrom returns the items of bucket n and of all later buckets.
func (x *index) itemsFrom(bits, n int) []indexItem {
	lo, _ := slices.BinarySearchFunc(x.items, n, func(it indexItem, n int) int { return cmp.Compare(bucketOf(it.Subject, bits), n) })
	return x.items[lo:]
}

func bucketOf(subject uint64, bits int) int {
	return int(subject >> (64 - bits))
}

// digestOf hashes the IDs of items, which are sorted.
func digestOf(items []indexItem) [sha256.Size]byte {
	h := sha256.New()
	for _, it := range items {
		h.Write(it.ID[:])
	}
	return [sha256.Size]byte(h.Sum(nil))
}

// needsEntry reports whether a peer's entry is new and not superseded here.
func (x *index) needsEntry(e entry) bool {
	if _, have := x.byID[e.ID]; have {
		return false
	}
	i, _ := slices.BinarySearchFunc(x.items, e.Subject, func(it indexItem, s uint64) int { return cmp.Compare(it.Subject, s) })
	for ; i < len(x.items) && x.items[i].Subject == e.Subject; i++ {
		have := x.items[i].entry
		if have.Class != e.Class {
			continue
		}
		switch e.Class {
		case classRegister:
			if cmp.Or(cmp.Compare(have.Epoch, e.Epoch), cmp.Compare(have.Seq, e.Seq), slices.Compare(have.ID[:], e.ID[:])) > 0 {
				return false
			}
		case classDoc:
			if have.Epoch > e.Epoch {
				return false
			}
		}
	}
	return true
}
