package events

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

// A key gets useBurst events at once, and one more per useInterval. Further uses are only counted,
// so that a loop cannot push everything else out of the history.
const (
	useBurst    = 100
	useInterval = time.Minute
)

// UseRecorder records execs, terminals and accesses to volumes. It is safe for concurrent use.
type UseRecorder struct {
	events *Recorder
	view   func() *crdt.View

	mu      sync.Mutex
	budgets map[useSource]*useBudget
	streams map[streamUse]time.Time // when each was last recorded; see streamUseInterval
}

// NewUseRecorder records through events. view has the names of limited keys.
func NewUseRecorder(events *Recorder, view func() *crdt.View) *UseRecorder {
	return &UseRecorder{events: events, view: view, budgets: map[useSource]*useBudget{}, streams: map[streamUse]time.Time{}}
}

// useSource identifies a budget. Keys cost nothing, so all strangers share the zero signer.
type useSource struct {
	signer  stmt.Key
	refused bool
}

type streamUse struct {
	signer  stmt.Key
	replica plan.Slot
}

// isRepeatedStream reports whether the same key's stream to the same replica was recorded a short while ago.
func (u *UseRecorder) isRepeatedStream(use api.Use) bool {
	key, now := streamUse{use.Caller.Signer(), plan.Slot{Instance: use.Instance.ID, Slot: use.Slot}}, time.Now()
	u.mu.Lock()
	defer u.mu.Unlock()
	if at, seen := u.streams[key]; seen && now.Sub(at) < streamUseInterval {
		return true
	}
	maps.DeleteFunc(u.streams, func(_ streamUse, at time.Time) bool { return now.Sub(at) >= streamUseInterval })
	u.streams[key] = now
	return false
}

type useBudget struct {
	spent   int
	skipped int               // uses without an event of their own
	last    history.PastEvent // the latest of those
}

// Record adds an event about a use, or only counts the use if its key has had too many.
func (u *UseRecorder) Record(use api.Use) {
	if use.Kind == api.UseStream && !use.Refused && u.isRepeatedStream(use) {
		return
	}
	spec, signer := use.Instance, use.Caller.Signer()
	e := history.PastEvent{Kind: use.Kind, Instance: spec.ID, Name: spec.Name, Owner: spec.Owner, Slot: use.Slot, Signer: signer}
	what := fmt.Sprintf("%s %s %s/%d", u.describeSigner(use), use.Action, spec.Name, use.Slot)
	if use.Refused { // serving.RefusalLog logs these
		e.Kind, e.Text = e.Kind+"-refused", "refused to let "+what
	} else {
		e.Text = "let " + what
		u.events.cfg.Logger.Info("this node "+e.Text, "instance", spec.ID, "instance_name", spec.Name, "slot", use.Slot)
	}
	source := useSource{refused: use.Refused}
	if use.Caller.Owner == spec.Owner {
		source.signer = signer
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	b := u.budgets[source]
	if b == nil {
		b = &useBudget{}
		u.budgets[source] = b
	}
	if b.spent == useBurst {
		b.skipped, b.last = b.skipped+1, e
		return
	}
	b.spent++
	u.events.Record(e)
}

func (u *UseRecorder) describeSigner(use api.Use) string {
	switch c := use.Caller; {
	case c.Owner.IsZero():
		return "a caller without a session"
	case c.Owner != use.Instance.Owner:
		return fmt.Sprintf("the key %s of another owner", c.Signer())
	case c.Device.IsZero():
		return fmt.Sprintf("the owner's key %s", c.Owner)
	}
	for _, d := range u.view().Devices(use.Caller.Owner) {
		if d.Key == use.Caller.Device && d.Name != "" {
			return fmt.Sprintf("the limited key %s (%s)", d.Key, d.Name)
		}
	}
	return fmt.Sprintf("the limited key %s", use.Caller.Device)
}

// Run renews the budgets until ctx ends.
func (u *UseRecorder) Run(ctx context.Context) {
	for ctx.Err() == nil {
		wakeup.Sleep(ctx, useInterval)
		u.renewBudgets()
	}
}

// renewBudgets gives each source one more event. A source with skipped uses spends it on their count.
func (u *UseRecorder) renewBudgets() {
	u.mu.Lock()
	defer u.mu.Unlock()
	for source, b := range u.budgets {
		if b.skipped > 1 {
			b.last.Text += fmt.Sprintf(" (the last of %d requests within a minute)", b.skipped)
		}
		if b.skipped > 0 {
			u.events.Record(b.last)
			b.skipped = 0
		} else if b.spent--; b.spent == 0 {
			delete(u.budgets, source)
		}
	}
}

// streamUseInterval is how often one key's streams to one confidential replica become an event. Each connection to
// a port is such a stream, and the node cannot tell it from a command.
const streamUseInterval = 5 * time.Minute
