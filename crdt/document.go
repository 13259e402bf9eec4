package crdt

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// document is the current epoch of one instance's spec. Most documents are only a root, or a linear
// history in which the last op of each key wins. The engine is used only when there are concurrent
// changes to merge.
type document struct {
	id    appspec.DocID
	text  string // id as a string
	owner stmt.Key
	// The ID is derived from device and counter.
	device  stmt.Key
	counter uint64

	epoch       uint64
	root        *change
	delegates   []stmt.Key        // of the root
	decodedRoot *appspec.Spec     // the decoded root, until a View takes it over
	prior       priorEpochs       // the changes of earlier epochs that are accounted for
	order       []*change         // sorted by (depth, ID), so dependencies come first
	seen        map[actorSeq]rec  // the changes in order, plus up to MaxDocBytes of other verified ones; not the root
	bytes       int               // of order
	seenBytes   int               // bytes of the root and of seen
	proof       []rec             // the statements of an equivocation; non-nil means frozen
	linear      map[string][]byte // merged values of a linear history beyond the root, else nil
	rivals      []*contender      // losers with the latest change of a protection or an opening; never modified in place
}

type change struct {
	rec
	root  stmt.ID // its epoch's root; zero in a root
	actor ActorID
	time  int64 // display time
	deps  []stmt.ID
	depth int        // 0 for the root, else one more than its deepest dependency
	past  []actorSeq // the highest seq of each actor among the change and its ancestors

	contender *contender // nil unless the change is one
}

// seqOf returns the highest seq of actor among c and its ancestors.
func (c *change) seqOf(actor ActorID) uint64 {
	for _, p := range c.past {
		if p.actor == actor {
			return p.seq
		}
	}
	return 0
}

func (c *change) addAncestor(p actorSeq) {
	for i := range c.past {
		if c.past[i].actor == p.actor {
			c.past[i].seq = max(c.past[i].seq, p.seq)
			return
		}
	}
	c.past = append(c.past, p)
}

// findChange returns the accepted change with that ID, or nil. MaxDocBytes keeps the search short.
func (d *document) findChange(id stmt.ID) *change {
	c, _ := lists.Find(d.order, func(c *change) bool { return c.id == id })
	return c
}

// headIDs returns the sorted IDs of the changes that no other change depends on.
func (d *document) headIDs() []stmt.ID {
	if len(d.order) == 1 {
		return []stmt.ID{d.root.id}
	}
	followed := map[stmt.ID]struct{}{}
	for _, c := range d.order {
		for _, dep := range c.deps {
			followed[dep] = struct{}{}
		}
	}
	var out []stmt.ID
	for _, c := range d.order {
		if _, ok := followed[c.id]; !ok {
			out = append(out, c.id)
		}
	}
	slices.SortFunc(out, stmt.ID.Compare)
	return out
}

// seenAt returns the verified statement with that actor and seq.
func (d *document) seenAt(as actorSeq) (rec, bool) {
	if as == (actorSeq{d.root.actor, 1}) {
		return d.root.rec, true
	}
	r, ok := d.seen[as]
	return r, ok
}

type actorSeq struct {
	actor ActorID
	seq   uint64
}

// storedRecords returns the statements of the document's epoch in causal order.
func (d *document) storedRecords() []rec {
	out := make([]rec, 0, len(d.order)+len(d.proof))
	for _, c := range d.order {
		out = append(out, c.rec)
	}
	return append(out, d.proof...)
}

// rawStatements returns the raw form of storedRecords, and then the rivals.
func (d *document) rawStatements() [][]byte {
	return rawsOf(append(d.storedRecords(), d.rivalRecords()...))
}

// checkAuthor returns an error unless author may change the document in this epoch.
func (d *document) checkAuthor(author stmt.Key) error {
	if author == d.owner || slices.Contains(d.delegates, author) {
		return nil
	}
	return fmt.Errorf("%w: %s is not a delegate of %s", stmt.ErrAuthority, author, d.id)
}

func (s *State) applySpec(st *stmt.Statement, read *Decoded) (bool, error) {
	b, c := read.spec, read.change
	owner := ownerOf(st.Author, b.Owner)
	if err := s.checkRole(owner, st.Kind); err != nil {
		return false, err
	}
	id := b.instanceID(st.Author)
	if s.owners[owner].isDeleted(id, b.Counter) {
		return false, fmt.Errorf("%w: instance %s is deleted", ErrStale, id)
	}
	ch := &change{rec: recOf(st), root: b.Root, actor: b.Actor, time: st.Time, deps: c.Deps}
	ch.contender = readContender(ch.rec, b)
	if b.isRoot() {
		return s.applyRoot(id, ch, read, st.Deps)
	}
	return s.applyChange(id, st, ch, c)
}

// applyRoot starts a new epoch. Among roots of one epoch the lowest ID wins, so concurrent re-roots
// end the same way on every replica.
func (s *State) applyRoot(id appspec.DocID, ch *change, read *Decoded, heads []stmt.ID) (bool, error) {
	b := read.spec
	d := s.docs.get(id)
	if d == nil {
		if err := s.makeDocRoom(id, ch.author); err != nil {
			return false, err
		}
	} else if d.hasBeaten(ch.rec, b) {
		if !s.keepIfRival(id, ch.contender) {
			return false, fmt.Errorf("%w: root of epoch %d of %s", ErrStale, ch.epoch, id)
		}
		return true, nil
	}
	var p priorEpochs
	var text string
	var losers []*contender
	if d == nil {
		text = id.String()
	} else {
		text, p, losers = d.text, s.closeEpoch(d, heads, ch.epoch), d.listContenders()
		s.forgetIDs(d)
		s.forgetRivals(d)
		s.engine.Drop(id)
		if !slices.Equal(d.delegates, b.Delegates) {
			s.dropRecords(d.owner, func(p *recordPart) bool {
				return p.doc == id && p.author != ch.author && !slices.Contains(b.Delegates, p.author)
			})
		}
	}
	ch.past = []actorSeq{{ch.actor, 1}}
	d = &document{
		id: id, text: text, owner: ch.author, device: b.Device, counter: b.Counter,
		epoch: ch.epoch, root: ch, delegates: b.Delegates, prior: p, order: []*change{ch}, decodedRoot: read.root,
		bytes: len(ch.raw), seenBytes: len(ch.raw),
	}
	s.docs.set(id, d)
	s.writableDocsOf(d.owner)[id] = struct{}{}
	s.setRivals(d, losers)
	s.pending.releaseWaiting(waitDoc(id))
	return true, nil
}

func (s *State) applyChange(id appspec.DocID, st *stmt.Statement, ch *change, c Change) (bool, error) {
	d := s.docs.get(id)
	wait := func(what string) (bool, error) {
		s.pending.add(waitDoc(id), st, OwnerOf(st) != st.Author)
		return false, fmt.Errorf("%w: change of %s: %s", ErrPending, id, what)
	}
	switch {
	case d == nil || ch.epoch > d.epoch || (ch.epoch == d.epoch && ch.root.Compare(d.root.id) < 0):
		return wait("its epoch's root")
	case ch.epoch < d.epoch || ch.root != d.root.id:
		if s.members.budget[d.owner] == 0 || len(d.prior.ids) < 2*maxPriorIDs {
			s.reportLateChange(s.writableDoc(d), ch.rec)
		}
		if s.keepIfRival(id, ch.contender) {
			return true, nil
		}
		return false, fmt.Errorf("%w: change of another root of %s", ErrStale, id)
	case d.proof != nil:
		return false, fmt.Errorf("%w: %s", ErrFrozen, id)
	}
	if err := d.checkAuthor(ch.author); err != nil {
		return false, err
	}
	d = s.writableDoc(d)
	// Two statements with one actor and seq are an equivocation, even if neither can be accepted.
	// The result then depends neither on their order nor on whether their dependencies arrive.
	as := actorSeq{ch.actor, ch.seq}
	isChain := s.members.budget[d.owner] > 0 // see cutToChain
	if other, ok := d.seenAt(as); ok && other.id != ch.id && !isChain {
		return s.freezeDoc(d, other, ch.rec)
	}
	if !isChain && d.seenBytes-d.bytes+len(ch.raw) <= MaxDocBytes {
		d.markSeen(ch)
	}
	for _, dep := range ch.deps {
		p := d.findChange(dep)
		if p == nil {
			return wait("a dependency")
		}
		for _, as := range p.past {
			ch.addAncestor(as)
		}
		ch.depth = max(ch.depth, p.depth+1)
	}
	if last := ch.seqOf(ch.actor); last != ch.seq-1 {
		return false, fmt.Errorf("%w: change %d of its actor follows %d", stmt.ErrInvalid, ch.seq, last)
	}
	ch.addAncestor(as)
	if isChain {
		if err := s.makeChainRoom(d, ch); err != nil {
			return false, err
		}
	}
	if err := s.insertChange(d, ch, c); err != nil {
		return false, err
	}
	s.dirtyInst[id] = struct{}{}
	s.pending.releaseWaiting(waitDoc(id))
	return true, nil
}

// markSeen records a change by its actor and seq.
func (d *document) markSeen(ch *change) {
	as := actorSeq{ch.actor, ch.seq}
	if _, ok := d.seenAt(as); !ok {
		if d.seen == nil {
			d.seen = map[actorSeq]rec{}
		}
		d.seen[as] = ch.rec
		d.seenBytes += len(ch.raw)
	}
}

// insertChange accepts a change whose dependencies are in the document. In (depth, ID) order, a
// change counts if those before it total at most MaxDocBytes. The result therefore depends on the
// set of changes and not on their arrival order. A new change may push out later ones, but never a
// dependency of one that stays. A change that was refused or pushed out can never count again.
func (s *State) insertChange(d *document, ch *change, c Change) error {
	at, _ := slices.BinarySearchFunc(d.order, ch, compareChanges)
	order := slices.Insert(slices.Clone(d.order), at, ch)
	sum, keep := 0, 0
	for keep < len(order) && sum <= MaxDocBytes {
		sum += len(order[keep].raw)
		keep++
	}
	if at >= keep {
		return fmt.Errorf("%w: more than %d bytes in one epoch of %s", ErrQuota, MaxDocBytes, d.id)
	}
	switch isLinear := d.linear != nil || len(d.order) == 1; {
	case isLinear && len(ch.deps) == 1 && ch.deps[0] == d.order[len(d.order)-1].id:
		// The history stays linear, and within the limit because at < keep.
		if err := s.appendLinear(d, c); err != nil {
			return err
		}
	case isLinear || keep < len(order):
		if err := s.reloadEngine(d, order[:keep]); err != nil {
			return err
		}
		d.linear = nil
	default:
		if err := s.engine.Apply(d.id, c); err != nil {
			return fmt.Errorf("apply change to %s: %w", d.id, err)
		}
	}
	for _, out := range order[keep:] {
		s.ids.drop(out.id)
		delete(d.seen, actorSeq{out.actor, out.seq})
		d.seenBytes -= len(out.raw)
	}
	d.markSeen(ch)
	d.order, d.bytes = order[:keep:keep], sum
	return nil
}

func compareChanges(a, b *change) int {
	return cmp.Or(cmp.Compare(a.depth, b.depth), a.id.Compare(b.id))
}

// TasksLabel marks the instance of a task or a builder. Nodes discard its disks, and form deletes or reuses it unasked.
// So the label counts only if the root has it, which no delegate can sign.
const TasksLabel = "formd.tasks"

const keyTasksLabel = appspec.PrefixLabel + TasksLabel

// effectiveValues is mergedValues with the protections and withdrawals of the rivals.
func (s *State) effectiveValues(d *document) ([]appspec.Op, error) {
	vals, err := s.mergedValues(d)
	if err != nil || len(d.rivals) == 0 {
		return vals, err
	}
	return d.applyRivals(vals)
}

// mergedValues returns the keys and values of a document, in any order.
func (s *State) mergedValues(d *document) ([]appspec.Op, error) {
	vals := d.linear
	switch {
	case len(d.order) == 1:
		c, err := decodeChange(d.root)
		return c.rootValues(), err
	case vals == nil:
		var err error
		if vals, err = s.engine.Values(d.id); err != nil {
			return nil, err
		}
	}
	out := make([]appspec.Op, 0, len(vals))
	for k, v := range vals { // any order: as documented
		out = append(out, appspec.Op{Key: k, Value: v})
	}
	if _, isTask := vals[keyTasksLabel]; !isTask {
		return out, nil
	}
	isLabel := func(op appspec.Op) bool { return op.Key == keyTasksLabel }
	root, err := decodeChange(d.root)
	if !slices.ContainsFunc(root.Ops, isLabel) {
		out = slices.DeleteFunc(out, isLabel)
	}
	return out, err
}

// appendLinear applies a change at the end of a linear history.
func (s *State) appendLinear(d *document, c Change) error {
	if d.linear == nil {
		vals, err := s.mergedValues(d)
		if err != nil {
			return err
		}
		d.linear = make(map[string][]byte, len(vals)+len(c.Ops))
		for _, op := range vals {
			d.linear[op.Key] = op.Value
		}
	}
	for _, op := range c.Ops {
		d.linear[op.Key] = op.Value
		if appspec.IsNull(op.Value) {
			delete(d.linear, op.Key)
		}
	}
	return nil
}

func decodeChange(ch *change) (Change, error) {
	st, err := stmt.Reread(ch.raw)
	if err != nil {
		return Change{}, err
	}
	st.ID = ch.id
	_, c, err := decodeSpec(st)
	return c, err
}

// reloadEngine resets the engine's document to these changes. The first one is the root.
func (s *State) reloadEngine(d *document, order []*change) error {
	for i, ch := range order {
		c, err := decodeChange(ch)
		if err != nil {
			return fmt.Errorf("replay %s: %w", d.id, err)
		}
		if i == 0 {
			err = s.engine.Root(d.id, c)
		} else {
			err = s.engine.Apply(d.id, c)
		}
		if err != nil {
			return fmt.Errorf("replay %s: %w", d.id, err)
		}
	}
	return nil
}

// freezeDoc resets the document to its root and keeps the two conflicting statements as proof. Only
// a higher epoch unfreezes it.
func (s *State) freezeDoc(d *document, a, b rec) (bool, error) {
	s.reportConflict(stmt.KindSpec, a, b)
	s.engine.Drop(d.id)
	s.forgetIDs(d)
	proof := []rec{a, b}
	if a.id == d.root.id { // the root is stored anyway
		proof = proof[1:]
	}
	d.proof = proof
	d.order, d.linear = []*change{d.root}, nil
	d.seen, d.bytes, d.seenBytes = nil, len(d.root.raw), 0
	for _, r := range d.storedRecords() {
		s.ids.add(r.id)
	}
	s.dirtyInst[d.id] = struct{}{}
	return true, nil
}

func (s *State) forgetIDs(d *document) {
	for _, r := range d.storedRecords() {
		s.ids.drop(r.id)
	}
}

func (s *State) dropDoc(d *document) {
	s.forgetIDs(d)
	s.forgetRivals(d)
	s.engine.Drop(d.id)
	s.dropSecrets(d.id)
	s.dropRecords(d.owner, func(p *recordPart) bool { return p.doc == d.id && !p.deleted })
	s.docs.delete(d.id)
	of := s.writableDocsOf(d.owner)
	delete(of, d.id)
	if len(of) == 0 {
		delete(s.docsOf, d.owner)
	}
	s.dirtyInst[d.id] = struct{}{}
}

func compareDocs(a, b appspec.DocID) int { return bytes.Compare(a[:], b[:]) }
