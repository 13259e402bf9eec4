package crdt

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

const (
	// roundsAfter is the number of deletions from which an owner uses rounds.
	roundsAfter = 1000
	// fullRoundZero is the number of a segment's instances in round 0 from which apps use rounds too. The rest of its
	// pages is left for confidential instances, and for stored pages that list all instances in round 0.
	fullRoundZero = 2000
	// fullRound is the number of instances on a page from which a writer starts the next round. About 120 more fit,
	// which is the room for concurrent writers.
	fullRound = 256
	// maxStoredRounds keeps an owner below maxOwnerStatements while it cannot compact.
	maxStoredRounds = 10
)

// listedIn returns the instances of a segment that the pages of one round list, and the number of those pages. The
// value is true if one of them lists the instance as deleted.
func (o *ownerState) listedIn(segment int, round uint64) (listed map[appspec.DocID]bool, pages int) {
	listed = map[appspec.DocID]bool{}
	for _, st := range o.stmts { // any order: a set
		if st.round != round || st.pages&(0xff<<(8*segment)) == 0 {
			continue
		}
		pages++
		for i, d := range slices.Concat(st.body.Live, st.body.Dead) {
			if segmentOf(d) == segment {
				listed[d] = listed[d] || i >= len(st.body.Live)
			}
		}
	}
	return listed, pages
}

// nextCounter returns the counter for a new instance. Outside round 0, its life depends on the nodes that report it to
// Compact. So an app stays there while there is room, and a confidential instance always does.
func (a *Author) nextCounter(spec appspec.Spec) (uint64, error) {
	o := a.state.owners[a.owner]
	if !o.hasRounds() || spec.Grant != nil || a.Frugal {
		return a.counter, nil
	}
	segment := segmentOf(appspec.InstanceID(a.owner, a.device, a.counter))
	if spec.Labels[TasksLabel] == "" {
		if listed, _ := o.listedIn(segment, 0); len(listed) < a.state.limits.roundZero {
			return a.counter, nil
		}
	}
	g := o.segments()[segment]
	round := max(g.latest, 1)
	if listed, _ := o.listedIn(segment, round); len(listed) >= a.state.limits.round {
		round++
	}
	if round >= max(g.first, 1)+maxStoredRounds {
		return 0, fmt.Errorf("%w: the list of deleted instances is full; try again when every node answers or is removed", ErrQuota)
	}
	for segmentOf(appspec.InstanceID(a.owner, a.device, round<<roundShift|a.counter)) != segment {
		a.counter++
	}
	return round<<roundShift | a.counter, nil
}

// roundOf returns the round in which an instance was created. isKnown is false without its document.
func (a *Author) roundOf(id appspec.DocID) (round uint64, isKnown bool) {
	if d := a.state.docs.get(id); d != nil {
		return d.counter >> roundShift, true
	}
	return 0, false
}

// listInstance signs and applies the pages that list an instance of that round as live or dead.
func (a *Author) listInstance(doc appspec.DocID, round uint64, dead bool) ([][]byte, error) {
	latest := a.state.owners[a.owner].segments()[segmentOf(doc)].latest
	if round > 0 && (round <= latest || !dead) {
		raws, err := a.signSegment(segmentOf(doc), max(round, latest), map[appspec.DocID]bool{doc: dead})
		if !dead || !errors.Is(err, stmt.ErrTooLarge) {
			return raws, err
		}
	}
	page, err := a.signPage(doc, dead)
	if err != nil {
		return nil, err
	}
	return [][]byte{page}, a.applyOwn(page)
}

// signSegment signs and applies a segment's page in its latest round, with changes. The page repeats the live instances
// of earlier rounds, as the format of rounds has it. signSegment also joins the pages that concurrent
// writers have left in earlier rounds.
func (a *Author) signSegment(segment int, latest uint64, changes map[appspec.DocID]bool) (raws [][]byte, err error) {
	o := a.state.owners[a.owner]
	live, dead := o.live, o.dead
	if o.over || o.closed {
		live, dead = o.mergeInstances()
	}
	page, _ := o.listedIn(segment, latest)
	for d := range page { // any order: independent
		page[d] = dead[d]
	}
	for d := range live { // any order: a set
		if round, isKnown := a.roundOf(d); segmentOf(d) == segment && (round > 0 || !isKnown) {
			page[d] = false
		}
	}
	maps.Copy(page, changes)
	if raws, err = a.appendInRound(nil, latest, bodyOfPage(page)); err != nil {
		return nil, err
	}
	for round := latest - 1; round > 0 && round+maxStoredRounds >= latest; round-- {
		if listed, pages := o.listedIn(segment, round); pages > 1 {
			if raws, err = a.appendInRound(raws, round, bodyOfPage(listed)); err != nil && !errors.Is(err, stmt.ErrTooLarge) {
				return nil, err
			}
		}
	}
	return raws, nil
}

func bodyOfPage(isDead map[appspec.DocID]bool) (b ownerBody) {
	for _, d := range slices.SortedFunc(maps.Keys(isDead), compareDocs) {
		if isDead[d] {
			b.Dead = append(b.Dead, d)
		} else {
			b.Live = append(b.Live, d)
		}
	}
	return b
}

// appendInRound signs and applies a statement. It has no time, so that writers who agree sign the same bytes.
func (a *Author) appendInRound(raws [][]byte, round uint64, b ownerBody) ([][]byte, error) {
	raw, err := stmt.SignBody(a.key, stmt.Statement{Kind: stmt.KindOwner, Network: a.state.network, Epoch: round}, b)
	if err == nil {
		err = a.applyOwn(raw)
	}
	if err != nil && !errors.Is(err, ErrStale) { // a stored statement may say the same
		return raws, err
	}
	return append(raws, raw), nil
}

// NeedsCompaction reports whether the caller should call Compact.
func (a *Author) NeedsCompaction() bool {
	o := a.state.owners[a.owner]
	if a.Frugal || a.requireOwnerKey() != nil {
		return false
	} else if !o.hasRounds() {
		return a.NumDeletions() >= a.state.limits.roundsAfter
	}
	all := o.segments()
	return slices.ContainsFunc(all[:], func(g segmentState) bool { return g.latest >= max(g.first, 1)+openRounds })
}

// Compact returns the statements that let nodes forget the IDs of old deletions. Submit them in order. If that fails,
// discard the Author.
//
// ofNodes must have the owner's statements from every node of the network, because a cutoff ends each old instance
// that none of them lists. Compact leaves a segment alone while a node is behind in it.
func (a *Author) Compact(ofNodes [][][]byte) (raws [][]byte, err error) {
	if !a.NeedsCompaction() || len(ofNodes) == 0 {
		return nil, nil
	} else if !a.state.owners[a.owner].hasRounds() {
		return a.appendInRound(nil, 1, ownerBody{Cutoff: &cutoffBody{}}) // it deletes nothing, and starts the rounds
	}
	var nodes []*ownerState
	for _, answer := range ofNodes {
		node, err := a.mergeAnswer(answer)
		if err != nil {
			return nil, fmt.Errorf("compact: %w", err)
		}
		nodes = append(nodes, node)
	}
	for segment := range numSegments {
		more, err := a.cutOffSegment(segment, nodes)
		if err != nil {
			return nil, fmt.Errorf("compact: %w", err)
		}
		raws = append(raws, more...)
	}
	return raws, nil
}

// mergeAnswer adds a node's statements to what the Author knows, and returns the pages of that node alone.
func (a *Author) mergeAnswer(raws [][]byte) (*ownerState, error) {
	node := NewState(a.state.network, stmt.Key{}, NewModel())
	for _, raw := range raws {
		st, err := stmt.Peek(raw, a.state.network)
		if err == nil && !a.state.ids.has(st.ID) {
			err = st.CheckSignature()
		}
		if err != nil {
			return nil, err
		}
		if st.Author == a.owner && st.Kind == stmt.KindSpec {
			_, _ = a.state.applyTrusted(st, time.Time{}) // a cutoff also keeps an instance without a document
		} else if st.Author == a.owner && st.Kind == stmt.KindOwner {
			for _, s := range []*State{a.state, node} {
				if _, err := s.applyTrusted(st, time.Time{}); err != nil && !errors.Is(err, ErrStale) {
					return nil, err
				} else if s.owners[a.owner].closed {
					return nil, fmt.Errorf("%w: %d owner statements", ErrQuota, s.limits.owner)
				}
			}
		}
	}
	return cmp.Or(node.owners[a.owner], &ownerState{}), nil
}

// cutOffSegment cuts off the rounds that are closed on all nodes, once all nodes have seen their deletions.
func (a *Author) cutOffSegment(segment int, nodes []*ownerState) (raws [][]byte, err error) {
	o := a.state.owners[a.owner]
	g := o.segments()[segment]
	common := g.latest
	for _, node := range nodes {
		common = min(common, node.segments()[segment].latest)
	}
	if common < max(g.first, 1)+openRounds {
		return nil, nil
	}
	first := common + 1 - openRounds
	live, forgotten := o.mergeInstances()
	maps.DeleteFunc(forgotten, func(d appspec.DocID, _ bool) bool { return segmentOf(d) != segment })
	repeated := map[appspec.DocID]bool{} // deletions that must outlast a page that still lists the instance as live
	for _, st := range o.stmts {         // any order: sets
		if st.round == 0 || st.round >= first {
			for _, d := range st.body.Dead {
				delete(forgotten, d)
			}
			for _, d := range st.body.Live {
				repeated[d] = true
			}
		}
	}
	for d := range forgotten { // any order: one is enough
		if slices.ContainsFunc(nodes, func(node *ownerState) bool { return node.live[d] }) {
			return nil, nil
		}
	}
	maps.DeleteFunc(repeated, func(d appspec.DocID, _ bool) bool { return !forgotten[d] })
	cutoff := &cutoffBody{Segment: segment, Count: g.count + uint32(len(forgotten)-len(repeated))}
	lasting, _ := o.listedIn(segment, 0)
	for _, d := range slices.SortedFunc(maps.Keys(repeated), compareDocs) {
		if isDead, isListed := lasting[d]; isListed && !isDead { // a stored page lists it in round 0 too
			page, err := a.listInstance(d, 0, true)
			if err != nil {
				return nil, err
			}
			delete(repeated, d)
			raws = append(raws, page...)
			lasting, _ = o.listedIn(segment, 0)
		}
	}
	for _, d := range slices.SortedFunc(maps.Keys(live), compareDocs) {
		if round, isKnown := a.roundOf(d); segmentOf(d) == segment && round < first && (round > 0 || !isKnown) {
			cutoff.Keep = append(cutoff.Keep, keptInstance{ID: d, Round: round})
		}
	}
	pages, err := a.signSegment(segment, g.latest, repeated)
	if err != nil {
		return nil, err
	}
	return a.appendInRound(append(raws, pages...), first, ownerBody{Cutoff: cutoff})
}
