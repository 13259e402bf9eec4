package crdt

import (
	"cmp"
	"container/list"
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Limits of the pending statements. Only a bad arrival order reaches them. Anti-entropy sends the
// dropped statements again, in dependency order.
const (
	maxPending       = 4096
	maxPendingPerKey = 256
	// maxPendingDelegated limits the statements under one key whose author names another key as the
	// owner. Anybody can sign those, so they must leave room for the owner's own.
	maxPendingDelegated = maxPendingPerKey / 2
)

// waitKey is what a statement waits for: an author's membership or a document.
type waitKey struct {
	author stmt.Key
	doc    appspec.DocID
}

func waitAuthor(k stmt.Key) waitKey   { return waitKey{author: k} }
func waitDoc(d appspec.DocID) waitKey { return waitKey{doc: d} }

// pending is a limited set of verified statements, grouped by what they wait for. When the set is
// full, it drops the oldest statement. When one group is full, it refuses the newest.
type pending struct {
	byKey map[waitKey]map[stmt.ID]*list.Element
	order *list.List // of *waiting, oldest first
	queue []*stmt.Statement
	added uint64
}

type waiting struct {
	key       waitKey
	st        *stmt.Statement
	n         uint64 // arrival number
	delegated bool
}

func newPending() pending {
	return pending{byKey: map[waitKey]map[stmt.ID]*list.Element{}, order: list.New()}
}

func (p *pending) add(key waitKey, st *stmt.Statement, delegated bool) {
	m := p.byKey[key]
	if m == nil {
		m = map[stmt.ID]*list.Element{}
		p.byKey[key] = m
	}
	if _, have := m[st.ID]; have || len(m) >= maxPendingPerKey {
		return
	}
	if delegated && len(m) >= maxPendingDelegated && p.countDelegated(m) >= maxPendingDelegated {
		return
	}
	p.added++
	m[st.ID] = p.order.PushBack(&waiting{key, st, p.added, delegated})
	if p.order.Len() > maxPending {
		p.remove(p.order.Front())
	}
}

func (p *pending) countDelegated(m map[stmt.ID]*list.Element) int {
	return lists.CountValues(m, func(e *list.Element) bool { return e.Value.(*waiting).delegated })
}

func (p *pending) remove(e *list.Element) {
	w := p.order.Remove(e).(*waiting)
	delete(p.byKey[w.key], w.st.ID)
	if len(p.byKey[w.key]) == 0 {
		delete(p.byKey, w.key)
	}
}

// releaseWaiting queues the statements that wait for key, in arrival order.
func (p *pending) releaseWaiting(key waitKey) {
	if len(p.byKey[key]) == 0 {
		return
	}
	elems := slices.SortedFunc(maps.Values(p.byKey[key]), func(a, b *list.Element) int {
		return cmp.Compare(a.Value.(*waiting).n, b.Value.(*waiting).n)
	})
	for _, e := range elems {
		p.queue = append(p.queue, e.Value.(*waiting).st)
		p.remove(e)
	}
}

// releaseAuthors queues all statements that wait for an author's admission.
func (p *pending) releaseAuthors() {
	for e := p.order.Front(); e != nil; {
		next := e.Next()
		if w := e.Value.(*waiting); !w.key.author.IsZero() {
			p.queue = append(p.queue, w.st)
			p.remove(e)
		}
		e = next
	}
}

// nextReleased removes and returns the next queued statement, or nil.
func (p *pending) nextReleased() *stmt.Statement {
	if len(p.queue) == 0 {
		p.queue = nil
		return nil
	}
	st := p.queue[0]
	p.queue = p.queue[1:]
	return st
}

// PendingIDs returns the IDs of the pending statements.
func (s Local) PendingIDs() map[stmt.ID]bool {
	out := make(map[stmt.ID]bool, s.Pending())
	for e := s.pending.order.Front(); e != nil; e = e.Next() {
		out[e.Value.(*waiting).st.ID] = true
	}
	return out
}
