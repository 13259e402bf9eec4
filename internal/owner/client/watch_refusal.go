package client

import (
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/internal/protocol/api"
)

// refusalGrace is how long a node may take to judge a change that follows one which it has refused.
const refusalGrace = 5 * time.Second

// seenRefusal is when a client first saw a change refused at one generation of an instance. The waits of
// a command share it, so that they do not each wait for refusalGrace.
type seenRefusal struct {
	generation uint64
	at         time.Time
}

// mayBeOldRefusal reports whether an instance has failed because of a refusal that may concern an earlier
// change. A replica names the generation that it runs, but not the one that its node has refused.
func (w *Waiting) mayBeOldRefusal(i api.Instance) bool {
	isAmbiguous := func(r api.Replica) bool { return r.Code == codes.ChangeRefused && r.Generation+1 < i.Generation }
	if i.Status != api.StatusFailure || i.Code != codes.ChangeRefused || !slices.ContainsFunc(i.Replicas, isAmbiguous) {
		return false
	}
	stored, _ := w.c.refusedAt.Load(i.ID)
	seen, known := stored.(seenRefusal)
	if !known || seen.generation != i.Generation {
		seen = seenRefusal{i.Generation, time.Now()}
		w.c.refusedAt.Store(i.ID, seen)
	}
	return !w.Passed(seen.at, refusalGrace)
}
