package live

import (
	"cmp"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// watchClosely has p probed every Interval, until it answers or is dead.
func (d *Detector) watchClosely(p *peer) {
	i, there := slices.BinarySearchFunc(d.watched, p.key, func(o *peer, k stmt.Key) int { return o.key.Compare(k) })
	if !there {
		d.watched = slices.Insert(d.watched, i, p)
	}
}

// expireRounds asks helpers about unanswered rounds, ends the failed ones, and updates the
// verdicts.
func (d *Detector) expireRounds(out []Effect, now time.Duration) []Effect {
	var open []round
	for _, r := range d.rounds {
		if now-r.start < d.cfg.Timeout {
			if !r.indirect && now-r.start >= d.cfg.Indirect {
				r.indirect = true
				if via := d.pickHelpers(r.peer); len(via) > 0 {
					out = append(out, PingReq{via, r.peer.key})
				}
			}
			open = append(open, r)
			continue
		}
		r.peer.failed++
		if r.peer.status.State != Dead {
			d.watchClosely(r.peer)
		}
	}
	d.rounds = open
	need := d.cfg.DeadRounds
	if d.isDoubting(now) {
		need *= d.cfg.DoubtFactor
	}
	for _, p := range d.watched {
		switch {
		case p.failed >= need:
			out = d.setState(out, now, p, Dead)
		case p.failed > 0 && p.status.State == Alive:
			out = d.setState(out, now, p, Suspect)
		}
	}
	d.watched = slices.DeleteFunc(d.watched, func(p *peer) bool { return p.status.State == Dead })
	return out
}

// isDoubting reports whether the probes of several peers fail and none is answered.
func (d *Detector) isDoubting(now time.Duration) bool {
	if d.contact > 0 && now-d.contact <= d.cfg.Timeout+d.cfg.Interval {
		return false
	}
	failing := lists.Count(d.watched, func(p *peer) bool { return p.failed > 0 })
	return failing > 1
}

// With more than helperSample peers, pickHelpers considers only a random sample.
const helperSample = 64

// pickHelpers picks random live peers for an indirect ping. It prefers peers that have had contact.
func (d *Detector) pickHelpers(target *peer) []stmt.Key {
	from := d.keys
	if len(from) > helperSample {
		from = nil
		for _, p := range d.interest {
			from = append(from, p.key)
		}
		for range helperSample {
			from = append(from, d.keys[d.rng.IntN(len(d.keys))])
		}
	}
	var known, others []stmt.Key
	for _, k := range from {
		switch s := d.Status(k); {
		case k == target.key || k == d.self || s.State != Alive:
		case s.Contact > 0:
			known = append(known, k)
		default:
			others = append(others, k)
		}
	}
	for _, list := range [][]stmt.Key{known, others} {
		d.rng.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	}
	var out []stmt.Key
	for _, k := range append(known, others...) {
		if len(out) < d.cfg.Helpers && !slices.Contains(out, k) {
			out = append(out, k)
		}
	}
	slices.SortFunc(out, stmt.Key.Compare)
	return out
}

// heardOrAsked returns the time of p's last contact or probe.
func (p *peer) heardOrAsked() time.Duration { return max(p.status.Contact, p.probed) }

func (d *Detector) startRounds(out []Effect, now time.Duration) []Effect {
	for _, p := range d.mostUrgent(d.watched, d.cfg.MaxSuspects, now) {
		out = d.startRound(out, now, p)
	}
	var due []*peer
	for _, p := range d.interest {
		// Skip a peer that has just had contact, for example because it probed this node.
		if !p.wasAsked || now-p.heardOrAsked() >= d.cfg.Interval/2 {
			due = append(due, p)
		}
	}
	for _, p := range d.mostUrgent(due, d.cfg.MaxInterest, now) {
		out = d.startRound(out, now, p)
	}
	if p := d.nextOther(); p != nil {
		out = d.startRound(out, now, p)
	}
	return out
}

// mostUrgent returns up to n peers that are due: peers of interest first, then those silent for
// longest.
func (d *Detector) mostUrgent(from []*peer, n int, now time.Duration) []*peer {
	list := slices.DeleteFunc(slices.Clone(from), func(p *peer) bool { return !d.isDue(now, p) })
	slices.SortStableFunc(list, func(a, b *peer) int {
		return cmp.Or(lists.CompareBools(b.matters, a.matters), cmp.Compare(a.heardOrAsked(), b.heardOrAsked()))
	})
	return list[:min(n, len(list))]
}

// isDue reports whether a round of p may start. Dead peers are probed rarely.
func (d *Detector) isDue(now time.Duration, p *peer) bool {
	return !p.wasAsked || (p.probed != now && (p.status.State != Dead || now-p.probed >= d.cfg.DeadInterval))
}

func (d *Detector) startRound(out []Effect, now time.Duration, p *peer) []Effect {
	if !d.isDue(now, p) {
		return out
	}
	p.probed, p.wasAsked = now, true
	d.rounds = append(d.rounds, round{peer: p, start: now})
	return append(out, Ping{p.key})
}

// nextOther returns the next peer of the rotation. Each pass has a new random order, so every peer
// is probed within a limited time.
func (d *Detector) nextOther() *peer {
	if len(d.keys) > maxStoredRotation {
		return d.nextOfMany()
	}
	if len(d.other) == 0 {
		d.other = slices.DeleteFunc(slices.Clone(d.keys), func(k stmt.Key) bool { return k == d.self })
		d.rng.Shuffle(len(d.other), func(i, j int) { d.other[i], d.other[j] = d.other[j], d.other[i] })
	}
	if len(d.other) == 0 {
		return nil
	}
	k := d.other[0]
	d.other = d.other[1:]
	return d.peerState(k)
}

// nextOfMany is nextOther without a stored list. A change in the number of peers starts a new pass.
func (d *Detector) nextOfMany() *peer {
	for {
		i, ok := d.rotation.nextIndex()
		switch {
		case !ok:
			d.rotation = newPermutation(len(d.keys), d.rng.Uint64)
		case d.keys[i] != d.self:
			return d.peerState(d.keys[i])
		}
	}
}
