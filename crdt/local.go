package crdt

import (
	"io"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
)

// Local is a State with the extra methods that package statesync needs. They are not on State,
// because some of them skip its checks.
type Local struct{ *State }

// NewLocal is like NewState, and also queues omissions and equivocations for the Take methods.
func NewLocal(network stmt.NetworkID, root stmt.Key, engine SpecEngine) Local {
	s := NewState(network, root, engine)
	s.queueOmissions, s.queueConflicts, s.expiring = true, true, map[appspec.DocID]fence.Fence{}
	s.isLocal = true
	return Local{s}
}

// IsNew reports whether st is worth a signature check, or else why it is refused, if it is.
func (s Local) IsNew(st *stmt.Statement) (bool, error) { return s.isNew(st) }

// ApplyTrusted is Apply for a statement whose signature was checked. body may be nil.
func (s Local) ApplyTrusted(st *stmt.Statement, body *Decoded, now time.Time) error {
	_, err := s.applyDecoded(st, body, now)
	return err
}

// Replay is like ApplyTrusted, but skips the precheck. The audit of a log uses it.
func (s Local) Replay(st *stmt.Statement) error {
	_, err := s.applyAndRelease(st, nil, time.Time{})
	return err
}

// CollectAccepted starts queueing accepted statements for TakeAccepted.
func (s Local) CollectAccepted() { s.collect = true }

// TakeAccepted returns the statements accepted since the last call, including released pending ones.
func (s Local) TakeAccepted() []*stmt.Statement { return takeQueue(&s.news) }

// TakeOmissions returns the omissions found since the last call.
func (s Local) TakeOmissions() []OmittedChange { return takeQueue(&s.omitted) }

// TakeEquivocations returns the equivocations found since the last call, without FoundAt.
func (s Local) TakeEquivocations() []Equivocation { return takeQueue(&s.conflicts) }

func takeQueue[T any](queue *[]T) (taken []T) {
	taken, *queue = *queue, nil
	return taken
}

// MarkProven records a proof from an earlier run, so that s looks for no second one.
func (s Local) MarkProven(e Equivocation) { s.provenConflicts[conflictKey{e.Author, e.Kind}] = true }

// NewSession returns a session over the current statements. The caller sets Apply and BeforeFrame.
func (s Local) NewSession(conn io.ReadWriter) *Session {
	return &Session{Conn: conn, idx: s.currentIndex()}
}

// StoredBytes returns the size of all stored statements, with overhead added to each.
func (s Local) StoredBytes(overhead int) (n int64) {
	for _, it := range s.currentIndex().items {
		for _, raw := range it.raws {
			n += int64(overhead + len(raw))
		}
	}
	return n
}

// NumStored returns the number of stored statements.
func (s Local) NumStored() int { return s.ids.len() }

// NumNodes returns the number of node records.
func (s Local) NumNodes() int { return s.nodes.len() }

// NumForgotten returns the number of forgotten nodes.
func (s Local) NumForgotten() int { return len(s.forgotten) }

// IsForgotten reports whether Forget is in effect for node.
func (s Local) IsForgotten(node stmt.Key) bool { return s.forgotten[node] != nil }

// HasDocument reports whether the spec document of an instance is stored.
func (s Local) HasDocument(id appspec.DocID) bool { return s.docs.get(id) != nil }

// IsMemberNode reports whether key has the node role, without building a View.
func (s Local) IsMemberNode(key stmt.Key) bool { return s.members.hasRole(s.root, key, stmt.RoleNode) }

// CheckNodeRole returns ErrNotMember or ErrStale unless key may publish a node's registers.
func (s Local) CheckNodeRole(key stmt.Key) error { return s.checkRole(key, stmt.KindNode) }

// IsDeviceRemoved reports whether owner has removed the device key.
func (s Local) IsDeviceRemoved(owner, key stmt.Key) bool { return s.isDeviceRemoved(owner, key) }

// AnyOwnerSeq returns the seq of the root's latest statement about admitting any owner.
func (s Local) AnyOwnerSeq() uint64 { return s.members.wildcard.seq }
