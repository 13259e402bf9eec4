package flowlog

import (
	"slices"
	"time"
)

// run is the life of one guest's shim. The shim keeps its flows until they are saved, and sends them again
// to the next formd. So a gap arises only if the shim does not come back.
type run struct {
	Guest Guest     `json:"guest"`
	Saved time.Time `json:"saved"`           // the files have all flows before this time
	Older bool      `json:"older,omitempty"` // only a stored state has it; see OlderShim

	pending         record
	heard           time.Time // like Saved, with pending
	mark, savedMark uint64
	left            time.Time // when its Source ended; zero: it has one
	closed          bool      // nothing is missing but what Log.gaps has
}

// returnTime is how long a run may be silent, or without a Source, before it counts as interrupted.
const returnTime = 2 * time.Minute

func (r *run) pendingRecord() record {
	out := r.pending
	out.Guest = r.Guest
	return out
}

// openGap returns the time after the run's last report, if flows may be missing from that time.
func (r *run) openGap(now time.Time) (gap Gap, ok bool) {
	gap = Gap{r.Guest, r.heard, now, Interrupted}
	if r.Older {
		gap.Cause = OlderShim
	}
	if !r.left.IsZero() {
		gap.To = r.left
	}
	return gap, !r.closed && (!r.left.IsZero() || now.Sub(r.heard) > returnTime)
}

func (l *Log) closeLeftRuns(now time.Time) {
	for _, r := range l.state.Runs { // any order: Find sorts
		if gap, ok := r.openGap(now); ok && !r.left.IsZero() && now.Sub(r.left) > returnTime {
			l.addGap(gap)
			r.closed = true
		}
	}
}

// addGap extends a similar gap that is not saved yet, so that a shim cannot fill the log with gaps.
func (l *Log) addGap(g Gap) {
	next := gapRecord(g)
	if i := slices.IndexFunc(l.gaps, func(r record) bool { return r.Guest == g.Guest && r.Gap == g.Cause }); i >= 0 {
		l.gaps[i].from, l.gaps[i].to = min(l.gaps[i].from, next.from), max(l.gaps[i].to, next.to)
	} else {
		l.gaps = append(l.gaps, next)
	}
}

// Source adds the reports of one shim to the log.
type Source struct {
	l   *Log
	run *run
}

// Attach begins or continues the run with this ID. A new run answers for the flows after since.
// A run has one Source at a time.
func (l *Log) Attach(id string, guest Guest, since time.Time) *Source {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.state.Runs[id]
	if r == nil {
		r = &run{Guest: guest, Saved: since, heard: since}
		l.state.Runs[id], l.dirty = r, true
	}
	r.left, r.closed = time.Time{}, false
	if err := l.saveState(); err != nil { // Save tries again
		l.log.Error("cannot save the state of the flow log", "err", err)
	}
	return &Source{l, r}
}

// Add stores flows, and skips those without two addresses of one family. It moves impossible times to the nearest
// possible one. SavedMark returns mark once these flows are on disk.
func (s *Source) Add(flows []Flow, mark uint64) {
	s.l.mu.Lock()
	defer s.l.mu.Unlock()
	now := time.Now()
	for _, f := range flows {
		if f.To.IsValid() && (f.From == NoSource || f.From.Addr().BitLen() == f.To.Addr().BitLen()) {
			f.Seen = clamp(f.Seen, now.Add(-Retention), now)
			f.Start = clamp(f.Start, time.Unix(0, 0), f.Seen)
			s.run.pending.add(f)
		}
	}
	s.run.mark = mark
}

func clamp(t, first, last time.Time) time.Time {
	if t.Before(first) {
		return first
	}
	if t.After(last) {
		return last
	}
	return t
}

// AddOverflow notes that the shim has dropped flows.
func (s *Source) AddOverflow(from, to time.Time) {
	s.l.mu.Lock()
	defer s.l.mu.Unlock()
	now := time.Now()
	to = clamp(to, now.Add(-Retention), now)
	s.l.addGap(Gap{s.run.Guest, clamp(from, now.Add(-Retention), to), to, Overflow})
}

// CaughtUp notes that the shim has no further flows now.
func (s *Source) CaughtUp() {
	s.l.mu.Lock()
	defer s.l.mu.Unlock()
	s.run.heard = time.Now()
}

// SavedMark returns the mark of the last Add whose flows are on disk, or 0.
func (s *Source) SavedMark() uint64 {
	s.l.mu.Lock()
	defer s.l.mu.Unlock()
	return s.run.savedMark
}

// Detach ends the Source. If complete is false, the time since CaughtUp is a gap, unless the run is
// attached again soon.
func (s *Source) Detach(complete bool) {
	s.l.mu.Lock()
	defer s.l.mu.Unlock()
	s.run.left, s.run.closed = time.Now(), complete
}
