package copies

import (
	"slices"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies/disklog"
)

// wantedStandbys returns the nodes that a holder should feed, apart from those in its records.
func (h *holder) wantedStandbys(rule rules.Rule, want Want) []stmt.Key {
	switch {
	case want.Off:
		return nil
	case !rule.Holds():
		return h.expected
	case len(want.Voters) == 0: // the plan has no opinion yet
		return append(nodesOf(rule.Newest().Standbys), h.expected...)
	}
	return want.Standbys
}

// chooseStandbys returns the standbys that the record should list now. leaving are about to stop.
func (h *holder) chooseStandbys(rule rules.Rule, want Want, status disklog.Status, leaving []stmt.Key) []rules.Member {
	var inStep, listed []rules.Member
	for _, l := range status.Links {
		if l.Streaming && l.Silent < silenceLimit {
			inStep = append(inStep, l.Member)
			delete(h.badSince, l.Member)
		} else if _, known := h.badSince[l.Member]; !known && l.Silent >= silenceLimit {
			h.badSince[l.Member] = time.Now().Add(holderTick - silenceLimit) // this node may just have been stalled itself
		}
	}
	if rule.Newest().Epoch == h.epoch {
		listed = rule.Newest().Standbys
	}
	wanted := distinctNodes(h.wantedStandbys(rule, want))
	chosen := slices.DeleteFunc(slices.Clone(inStep), func(m rules.Member) bool { return !slices.Contains(wanted, m.Node) })
	isComplete := len(chosen) == len(wanted)
	for _, m := range listed {
		if _, known := h.badSince[m]; !known && !slices.Contains(inStep, m) {
			h.badSince[m] = time.Now()
		}
		since, isBad := h.badSince[m]
		f := h.feeds[m.Node]
		isNeeded := !isComplete || !want.Off && f != nil && !f.hasMirrored.Load() && f.problem() == ""
		if isNeeded && !slices.Contains(nodesOf(chosen), m.Node) && (!isBad || time.Since(since) < silenceLimit) {
			chosen = append(chosen, m)
		}
	}
	chosen = slices.DeleteFunc(chosen, func(m rules.Member) bool { return slices.Contains(leaving, m.Node) })
	if len(chosen) == 0 && rule.Newest().Mode == rules.Strict && !want.Off && (want.Mode == rules.Strict || want.Mode == "") {
		return listed // flushes wait either way, and these standbys can still take over
	}
	return chosen[:min(len(chosen), rules.MaxMembers-1)]
}

// chooseVoters returns the voters that the record should move towards. It never chooses voters of whom
// most do not answer, unless they are the only ones.
func (h *holder) chooseVoters(self rules.Member, rule rules.Rule, want Want) []rules.Member {
	if want.Off {
		return []rules.Member{self}
	}
	last := rule.Newest()
	h.mu.Lock()
	defer h.mu.Unlock()
	answering := []rules.Member{self}
	for _, c := range h.members {
		if c.answers {
			answering = append(answering, c.member)
		}
	}
	var wanted []rules.Member
	for _, node := range distinctNodes(want.Voters) {
		known := slices.Concat(answering, last.Voters, last.Former)
		i := slices.Index(nodesOf(known), node)
		if i < 0 {
			wanted = nil
			break
		}
		wanted = append(wanted, known[i])
	}
	for _, voters := range [][]rules.Member{wanted, last.Voters, last.Former} {
		if len(voters) <= rules.MaxMembers && (rules.Record{Voters: voters}).HasQuorum(answering) {
			return voters
		}
	}
	return nil
}
