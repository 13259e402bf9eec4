// Package ledger is the record of one job's runs, and the rule for when the next one may start.
//
// Nodes merge their ledgers in any order, and end with the same one. A node adds its run, and then merges
// with each witness, before it starts the command. If it then sees a rival, it withdraws. Two nodes with a
// common witness therefore never both start a run for one due time. A ledger's size is bounded.
//
// Not guaranteed: that a run in the ledger has started, if its node died just then.
package ledger

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/formthefog/formation/crdt/stmt"
)

// State is the progress of a run.
type State string

// The states of a run. All but the first two are final.
const (
	Running     State = "running"
	Lost        State = "lost" // its VM is gone, and its result is unknown
	Withdrawn   State = "withdrawn"
	Succeeded   State = "succeeded"
	Failed      State = "failed"
	TimedOut    State = "timed-out"
	Interrupted State = "interrupted"
)

// IsFinal reports whether the state never changes again.
func (s State) IsFinal() bool { return s != Running && s != Lost }

// Run is one attempt to run a job. Times are Unix seconds.
type Run struct {
	ID      string   `json:"id"`
	Seq     uint64   `json:"seq"`           // orders runs, whatever the clocks show
	Rev     uint64   `json:"rev,omitempty"` // orders the versions of a run that is not final
	Due     int64    `json:"due,omitempty"` // 0: on request
	Missed  int      `json:"missed,omitempty"`
	Started int64    `json:"started"`
	Node    stmt.Key `json:"node"` // follows the run, and keeps its output
	Slot    int      `json:"slot"`
	Service string   `json:"service,omitempty"`
	Boot    string   `json:"boot"` // names the boot of the guest that it belongs to
	State   State    `json:"state"`
	Exit    int      `json:"exit,omitempty"`
	Reason  string   `json:"reason,omitempty"` // set if it has no exit code
	Millis  int64    `json:"ms,omitempty"`
}

// Mark is the time up to which a schedule is dealt with. A higher Rev may lower it.
type Mark struct {
	From int64  `json:"from"`
	Rev  uint64 `json:"rev,omitempty"`
}

// Ledger is a value: its methods modify nothing that it shares.
type Ledger struct {
	Runs  []Run           `json:"runs,omitempty"`  // by Seq and ID
	Marks map[string]Mark `json:"marks,omitempty"` // by the ID of a schedule
}

// Limits of a Ledger.
const (
	MaxRuns      = 20
	MaxReason    = 200 // bytes
	maxWithdrawn = 8
	maxNumber    = 1 << 36 // also a time in the year 4147
)

// IsID reports whether s can name a run or a boot. Such a name is safe in a path.
func IsID(s string) bool { return len(s) <= 16 && stmt.IsLabel(s) }

func (r Run) isValid() bool {
	inRange := func(n int64) bool { return n >= 0 && n < maxNumber }
	return IsID(r.ID) && IsID(r.Boot) && r.Seq < maxNumber && r.Rev < maxNumber && inRange(r.Due) && inRange(r.Started) && inRange(r.Millis) &&
		r.Missed >= 0 && r.Slot >= 0 && len(r.Service) <= 63 && len(r.Reason) <= MaxReason && !strings.ContainsFunc(r.Reason, unicode.IsControl) &&
		slices.Contains([]State{Running, Lost, Withdrawn, Succeeded, Failed, TimedOut, Interrupted}, r.State)
}

// supersedes is a total order of the versions of one run.
func (r Run) supersedes(o Run) bool {
	if r.State.IsFinal() != o.State.IsFinal() {
		return r.State.IsFinal()
	}
	return r != o && cmp.Or(cmp.Compare(r.Rev, o.Rev), strings.Compare(fmt.Sprint(r), fmt.Sprint(o))) > 0
}

// Merge returns what both ledgers know. o may be hostile: its invalid parts are dropped. Only the marks of
// the listed schedules stay.
func (l Ledger) Merge(o Ledger, schedules []string) Ledger {
	var out Ledger
	for _, id := range schedules {
		mine, has := l.Marks[id]
		theirs, offered := o.Marks[id]
		if offered && theirs.From >= 0 && theirs.From < maxNumber && theirs.Rev < maxNumber &&
			(!has || cmp.Or(cmp.Compare(theirs.Rev, mine.Rev), cmp.Compare(theirs.From, mine.From)) > 0) {
			mine, has = theirs, true
		}
		if has {
			out = out.withMark(id, mine)
		}
	}
	out.Runs = l.Runs
	return out.With(o.Runs[:min(len(o.Runs), MaxRuns+maxWithdrawn)]...)
}

// With adds runs, or newer versions of runs, and drops the oldest.
func (l Ledger) With(runs ...Run) Ledger {
	all := slices.Clone(l.Runs)
	for _, r := range runs {
		switch at := slices.IndexFunc(all, func(o Run) bool { return o.ID == r.ID }); {
		case !r.isValid():
		case at < 0:
			all = append(all, r)
		case r.supersedes(all[at]):
			all[at] = r
		}
	}
	slices.SortFunc(all, func(a, b Run) int { return cmp.Or(cmp.Compare(a.Seq, b.Seq), cmp.Compare(a.ID, b.ID)) })
	l.Runs = nil
	room := map[bool]int{false: MaxRuns, true: maxWithdrawn}
	for _, r := range slices.Backward(all) {
		if room[r.State == Withdrawn]--; room[r.State == Withdrawn] >= 0 {
			l.Runs = append(l.Runs, r)
		}
	}
	slices.Reverse(l.Runs)
	return l
}

func (l Ledger) withMark(schedule string, m Mark) Ledger {
	marks := map[string]Mark{}
	maps.Copy(marks, l.Marks)
	marks[schedule] = m
	return Ledger{Runs: l.Runs, Marks: marks}
}

// Equal reports whether two ledgers are the same.
func (l Ledger) Equal(o Ledger) bool {
	return slices.Equal(l.Runs, o.Runs) && maps.Equal(l.Marks, o.Marks)
}

// Find returns the run with an ID.
func (l Ledger) Find(id string) (Run, bool) {
	return l.findLast(func(r Run) bool { return r.ID == id })
}

// Active returns the newest run that goes on. No other run starts meanwhile.
func (l Ledger) Active() (Run, bool) {
	return l.findLast(func(r Run) bool { return r.State == Running })
}

// LastEnded returns the newest run that is over.
func (l Ledger) LastEnded() (Run, bool) {
	return l.findLast(func(r Run) bool { return r.State != Running && r.State != Withdrawn })
}

// HasRival reports whether another run goes on, or has the same due time.
func (l Ledger) HasRival(own Run) bool {
	_, has := l.findLast(func(r Run) bool {
		return r.ID != own.ID && (r.State == Running || r.State != Withdrawn && own.Due != 0 && r.Due == own.Due)
	})
	return has
}

func (l Ledger) findLast(matches func(Run) bool) (Run, bool) {
	for _, r := range slices.Backward(l.Runs) {
		if matches(r) {
			return r, true
		}
	}
	return Run{}, false
}

// NextSeq returns the Seq of a new run.
func (l Ledger) NextSeq() uint64 {
	if len(l.Runs) == 0 {
		return 1
	}
	return l.Runs[len(l.Runs)-1].Seq + 1
}

// MaxSetBack is how far a clock may go back while its jobs wait for the time that they have dealt with.
// After a larger step the clock counts as corrected, and the jobs follow it, as with cron.
const MaxSetBack = 3 * time.Hour

// From returns the time after which a schedule's due times still need a run. ok is false if the schedule is
// new, or the clock was corrected. The leader then calls SkipTo.
func (l Ledger) From(schedule string, now time.Time) (from time.Time, ok bool) {
	m, ok := l.Marks[schedule]
	if !ok || m.From > now.Add(MaxSetBack).Unix() {
		return now, false
	}
	for _, r := range l.Runs {
		if r.State != Withdrawn && r.Due <= now.Unix() {
			m.From = max(m.From, r.Due)
		}
	}
	return time.Unix(m.From, 0), true
}

// SkipTo gives up the due times until now, without a run.
func (l Ledger) SkipTo(schedule string, now time.Time) Ledger {
	return l.withMark(schedule, Mark{From: now.Unix(), Rev: l.Marks[schedule].Rev + 1})
}

// Settle raises the mark to a due time that has had its run, so that the ledger may forget that run.
func (l Ledger) Settle(schedule string, due int64) Ledger {
	if m, ok := l.Marks[schedule]; ok && due > m.From {
		return l.withMark(schedule, Mark{From: due, Rev: m.Rev})
	}
	return l
}
