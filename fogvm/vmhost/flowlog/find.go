package flowlog

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// Query asks for the guests that had a flow to or from an address, around a time.
type Query struct {
	Address netip.Addr // zero: Port is a source port of this host
	Port    uint16     // 0: any
	At      time.Time
	Within  time.Duration
}

// Role is what a Query's address is to a flow.
type Role string

// Roles, from the strongest evidence to the weakest.
const (
	Destination Role = "destination"
	FromHost    Role = "source"
	// FromPort means that only the source port is equal, and that the host's address is a private one. The
	// flow matches if the Query has the public address of the host's router, and the router kept the port.
	FromPort Role = "source-port"
)

var roles = []Role{Destination, FromHost, FromPort}

// Match has the flows of one guest that match in one way.
type Match struct {
	Guest Guest
	Role  Role
	// Certain is false if only summaries match. They have Count reports in all, from First to Last, and
	// Flows is empty.
	Certain     bool
	Count       int
	First, Last time.Time
	Flows       []Flow // at most MaxFlows, the nearest to Query.At first
}

// MaxFlows limits the flows of a Match.
const MaxFlows = 20

// Result has the best match first. It has no match by FromPort if it has a certain one of another kind.
type Result struct {
	Matches []Match
	Gaps    []Gap
}

// Find searches the files, and what is not saved yet.
func (l *Log) Find(ctx context.Context, q Query) (Result, error) {
	s := &search{Query: q, from: q.At.Add(-q.Within).Unix(), to: q.At.Add(q.Within).Unix(), matches: map[matchKey]*match{}}
	l.searchMemory(s) // first, so that a Save meanwhile hides nothing
	days, err := l.days()
	for _, day := range days {
		// A day's file may also have older flows, which have waited for formd.
		if err == nil && day.Add(24*time.Hour+ShortFlow).Unix() >= s.from {
			err = s.searchDay(ctx, filepath.Join(l.dir, day.Format(dayLayout)), day)
		}
	}
	if err != nil {
		return Result{}, fmt.Errorf("flow log: %w", err)
	}
	return s.result(), nil
}

func (l *Log) searchMemory(s *search) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	kept := clamp(l.state.Began, now.Add(-Retention), now)
	if kept.Unix() > s.from {
		s.gaps = append(s.gaps, Gap{From: time.Unix(s.from, 0).UTC(), To: kept.UTC().Truncate(time.Second), Cause: NotKept})
	}
	for _, gap := range l.gaps {
		s.searchRecord(gap)
	}
	for _, r := range l.state.Runs { // any order: result sorts
		s.searchRecord(r.pendingRecord())
		if gap, ok := r.openGap(now); ok {
			s.searchRecord(gapRecord(gap))
		}
	}
}

type search struct {
	Query
	from, to int64
	matches  map[matchKey]*match
	gaps     []Gap
}

type matchKey struct {
	guest   Guest
	role    Role
	certain bool
}

type match struct {
	Match
	started map[Flow]struct{} // the flows in Count, without Seen
}

// maxCounted bounds the memory of a search. Beyond it, a flow with several reports counts several times.
const maxCounted = 10_000

// overlaps allows for a flow that went on after its last report.
func (s *search) overlaps(from, to int64) bool {
	return from <= s.to && to+int64(ShortFlow.Seconds()) >= s.from
}

// maxLine is more than a record with maxExact flows.
const maxLine = 1 << 20

func (s *search) searchDay(ctx context.Context, path string, day time.Time) error {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // it has just expired
	} else if err != nil {
		return err
	}
	defer f.Close()
	lines, before, damaged := bufio.NewReaderSize(f, maxLine), day.Unix(), false
	reportDamage := func(after int64) { // a record is saved within a minute of its last flow
		margin := int64(saveInterval.Seconds())
		if damaged {
			s.searchRecord(record{from: min(before, after) - margin, to: max(before, after) + margin, Gap: Damaged})
		}
		before, damaged = after, false
	}
	for ctx.Err() == nil {
		line, err := lines.ReadSlice('\n')
		switch {
		case errors.Is(err, bufio.ErrBufferFull):
			damaged = true
		case err == io.EOF: // an unfinished line is being written, or its run has a gap
			reportDamage(day.Add(24 * time.Hour).Unix())
			return nil
		case err != nil:
			return err
		default:
			if r, err := parseRecord(line[:len(line)-1], s.overlaps); err != nil {
				damaged = true
			} else {
				reportDamage(r.to)
				s.searchRecord(r)
			}
		}
	}
	return ctx.Err()
}

func (s *search) searchRecord(r record) {
	if r.isEmpty() || !s.overlaps(r.from, r.to) {
		return
	}
	from, to := time.Unix(r.from, 0).UTC(), time.Unix(r.to, 0).UTC()
	if r.Gap != "" && r.to >= s.from {
		s.gaps = append(s.gaps, Gap{r.Guest, from, to, r.Gap})
	}
	if role := s.roleInSummary(r.Summary); role != "" {
		s.extendMatch(matchKey{r.Guest, role, false}, from, to).Count += r.Summary.Count
	}
	for f := range r.allFlows() {
		if role := s.roleInFlow(f); role != "" && s.overlaps(f.Start.Unix(), f.Seen.Unix()) {
			s.addFlow(s.extendMatch(matchKey{r.Guest, role, true}, f.Start, f.Seen), f)
		}
	}
}

func (s *search) roleInFlow(f Flow) Role {
	switch {
	case f.To.Addr() == s.Address && (s.Port == 0 || f.To.Port() == s.Port):
		return Destination
	case f.From == NoSource:
		return ""
	case f.From.Addr() == s.Address && s.Port == 0:
		return FromHost
	case f.From.Port() != s.Port:
		return ""
	case f.From.Addr() == s.Address || !s.Address.IsValid():
		return FromHost
	case isBehindNAT(f.From.Addr()) && f.From.Addr().Is4() == s.Address.Is4() && !s.Address.IsPrivate():
		return FromPort
	}
	return ""
}

func (s *search) roleInSummary(x *summary) Role {
	switch {
	case x == nil:
		return ""
	case s.Address.IsValid() && x.mayHave(keyDestination, s.Address, s.Port):
		return Destination
	case s.Port != 0 && !x.mayHave(keySourcePort, netip.IPv4Unspecified(), s.Port):
		return ""
	case !s.Address.IsValid() || x.mayHave(keySourceAddress, s.Address, 0):
		return FromHost
	case s.Port != 0 && x.Private && !s.Address.IsPrivate():
		return FromPort
	}
	return ""
}

func (s *search) extendMatch(key matchKey, from, to time.Time) *match {
	m := s.matches[key]
	if m == nil {
		m = &match{Match{Guest: key.guest, Role: key.role, Certain: key.certain, First: from, Last: to}, map[Flow]struct{}{}}
		s.matches[key] = m
	}
	if from.Before(m.First) {
		m.First = from
	}
	if to.After(m.Last) {
		m.Last = to
	}
	return m
}

func (s *search) addFlow(m *match, f Flow) {
	key := f
	key.Seen = time.Time{}
	if _, counted := m.started[key]; !counted {
		if m.Count++; m.Count <= maxCounted {
			m.started[key] = struct{}{}
		}
	}
	i := slices.IndexFunc(m.Flows, func(other Flow) bool { other.Seen = time.Time{}; return other == key })
	if i < 0 {
		m.Flows = append(m.Flows, f)
	} else if f.Seen.After(m.Flows[i].Seen) {
		m.Flows[i] = f
	}
	slices.SortStableFunc(m.Flows, func(a, b Flow) int { return cmp.Compare(s.distance(a.Start, a.Seen), s.distance(b.Start, b.Seen)) })
	m.Flows = m.Flows[:min(len(m.Flows), MaxFlows)]
}

func (s *search) distance(from, to time.Time) time.Duration {
	return s.At.Sub(clamp(s.At, from, to)).Abs()
}

func (s *search) result() (out Result) {
	for m := range maps.Values(s.matches) {
		out.Matches = append(out.Matches, m.Match)
	}
	if slices.ContainsFunc(out.Matches, func(m Match) bool { return m.Certain && m.Role != FromPort }) {
		out.Matches = slices.DeleteFunc(out.Matches, func(m Match) bool { return m.Role == FromPort })
	}
	rank := func(m Match) (strength int, distance time.Duration) {
		strength = 2 * slices.Index(roles, m.Role)
		if m.Certain {
			return strength, s.distance(m.Flows[0].Start, m.Flows[0].Seen)
		}
		return strength + 3, s.distance(m.First, m.Last)
	}
	slices.SortFunc(out.Matches, func(a, b Match) int {
		strengthA, distanceA := rank(a)
		strengthB, distanceB := rank(b)
		return cmp.Or(cmp.Compare(strengthA, strengthB), cmp.Compare(distanceA, distanceB), cmp.Compare(a.Guest.VM, b.Guest.VM))
	})
	slices.SortFunc(s.gaps, func(a, b Gap) int {
		return cmp.Or(cmp.Compare(a.Guest.VM, b.Guest.VM), cmp.Compare(a.Cause, b.Cause), a.From.Compare(b.From))
	})
	for _, gap := range s.gaps { // joins those that touch
		if n := len(out.Gaps) - 1; n < 0 || out.Gaps[n].Guest != gap.Guest || out.Gaps[n].Cause != gap.Cause || gap.From.Sub(out.Gaps[n].To) > saveInterval {
			out.Gaps = append(out.Gaps, gap)
		} else if gap.To.After(out.Gaps[n].To) {
			out.Gaps[n].To = gap.To
		}
	}
	return out
}
