package statesync

import (
	"context"
	"maps"
	"sync/atomic"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

// View returns the current state.
func (r *Replica) View() *crdt.View {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.View()
}

// Watch sends the current View, and the latest View after each change. A slow reader skips Views,
// but never gets an older one. The channel is closed when ctx ends.
func (r *Replica) Watch(ctx context.Context) <-chan *crdt.View {
	out := make(chan *crdt.View, 1)
	go func() {
		defer close(out)
		for {
			r.mu.Lock()
			v, changed := r.state.View(), r.changed
			r.mu.Unlock()
			select { // drop an unread View
			case <-out:
			default:
			}
			out <- v // cannot block: this goroutine is the only sender
			if !wakeup.Wait(ctx, changed) {
				return
			}
		}
	}()
	return out
}

// OwnerStatements is [crdt.State.OwnerStatements].
func (r *Replica) OwnerStatements(owner stmt.Key) [][]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.OwnerStatements(owner)
}

// ClaimStatements is [crdt.State.ClaimStatements]. It returns nil for a malformed ID.
func (r *Replica) ClaimStatements(id string) [][]byte {
	doc, err := appspec.ParseDocID(id)
	if err != nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.ClaimStatements(doc)
}

// ChainStatements is [crdt.State.ChainStatements]. keep must not call the Replica.
func (r *Replica) ChainStatements(id string, keep func(crdt.Claim) bool) [][]byte {
	doc, err := appspec.ParseDocID(id)
	if err != nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.ChainStatements(doc, keep)
}

// GrantStatements is [crdt.State.GrantStatements].
func (r *Replica) GrantStatements(id string, nodes []stmt.Key) [][]byte {
	doc, err := appspec.ParseDocID(id)
	if err != nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.GrantStatements(doc, nodes)
}

// DeviceStatements is [crdt.State.DeviceStatements].
func (r *Replica) DeviceStatements(owner stmt.Key) [][]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.DeviceStatements(owner)
}

// MeshStatements is [crdt.State.MeshStatements].
func (r *Replica) MeshStatements(owner stmt.Key) [][]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.MeshStatements(owner)
}

// Usage is [crdt.Local.Usage].
func (r *Replica) Usage(key stmt.Key) uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.Usage(key)
}

// Fingerprint is [crdt.State.Fingerprint].
func (r *Replica) Fingerprint() stmt.ID {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.Fingerprint()
}

// Held is [crdt.State.Held].
func (r *Replica) Held() [][]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.Held()
}

// RemovedDevice reports whether owner has removed the device key.
func (r *Replica) RemovedDevice(owner, key stmt.Key) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.IsDeviceRemoved(owner, key)
}

// ClosedOwners is [crdt.Local.ClosedOwners].
func (r *Replica) ClosedOwners() []stmt.Key {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.ClosedOwners()
}

type counters struct {
	applied, sessions, failedSessions, sent, received atomic.Uint64
	refusals                                          refusalCounts
}

// Stats has counts since Open, and current sizes.
type Stats struct {
	Applied        uint64 // statements merged
	Refused        uint64 // statements, messages and sessions of peers
	RefusedBy      map[Reason]uint64
	Sessions       uint64 // successful anti-entropy sessions, in both directions
	FailedSessions uint64
	Sent, Received uint64               // statements moved by anti-entropy
	Equivocations  map[stmt.Kind]uint64 // by kind of statement
	Held, Pending  int
	LogBytes       int64
}

// Stats returns counts for metrics.
func (r *Replica) Stats() Stats {
	r.mu.Lock()
	held, pending := r.state.NumStored(), r.state.Pending()
	equivocations := maps.Clone(r.equivocations.counts)
	r.mu.Unlock()
	by, refused := r.stats.refusals.loadCounts()
	return Stats{
		Applied: r.stats.applied.Load(), Refused: refused, RefusedBy: by,
		Sessions: r.stats.sessions.Load(), FailedSessions: r.stats.failedSessions.Load(),
		Sent: r.stats.sent.Load(), Received: r.stats.received.Load(),
		Equivocations: equivocations, Held: held, Pending: pending, LogBytes: r.log.sizeBytes(),
	}
}
