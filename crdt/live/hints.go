package live

import (
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// Limits of the hints that a node sends.
const (
	// A node does not send a suspicion that enoughAccusers other nodes have sent.
	enoughAccusers = 3
	// suspicionInterval is the least time between two suspicions of one peer.
	suspicionInterval = 10 * time.Second
	// maxSuspicionsPerTick limits the suspicions sent in one Tick.
	maxSuspicionsPerTick = 1
)

// hintState records the hints about one peer.
type hintState struct {
	inc      Incarnation // the highest that the peer has announced
	accusers []stmt.Key  // the nodes that suspect this incarnation, since the last contact; at most enoughAccusers
	urged    bool        // others suspect this peer of interest, so it is probed at once
	told     time.Duration
	wasTold  bool
}

// observeEpoch takes the boot epoch from the peer's node record.
func (r *hintState) observeEpoch(epoch uint64) {
	if epoch > r.inc.Epoch {
		r.inc, r.accusers, r.wasTold = Incarnation{Epoch: epoch}, nil, false
	}
}

// selfState is this node's own incarnation and its refutations.
type selfState struct {
	inc        Incarnation
	accused    bool // a refutation is due
	refutedAt  time.Duration
	hasRefuted bool
}

func (v *selfState) observeEpoch(epoch uint64) {
	if epoch > v.inc.Epoch {
		v.inc = Incarnation{Epoch: epoch}
	}
}

// handleHint processes a hint. A suspicion never changes a peer's state: it is counted, and makes
// this node probe a peer of interest.
func (d *Detector) handleHint(out []Effect, now time.Duration, ev Heard) []Effect {
	if ev.From == d.self {
		return out
	}
	if ev.Peer == d.self {
		return d.handleAccusation(out, now, ev)
	}
	p := d.peerState(ev.Peer)
	switch {
	case p == nil:
		return out
	case ev.Alive:
		if ev.From != p.key || ev.Compare(p.inc) <= 0 {
			return out // stale, or not from the peer itself
		}
		p.inc = ev.Incarnation
		return d.recordContact(out, now, p)
	case ev.From == p.key || p.status.State == Dead || ev.Compare(p.inc) < 0:
		return out // already refuted
	}
	if len(p.accusers) < enoughAccusers && !slices.Contains(p.accusers, ev.From) {
		p.accusers = append(p.accusers, ev.From)
	}
	if !p.matters || p.urged || now-p.status.Contact < d.cfg.Interval && p.status.Contact > 0 {
		return out
	}
	p.urged = true
	d.watchClosely(p)
	if p.failed > 0 || now-p.probed < d.cfg.Interval && p.wasAsked {
		return out // a probe is already under way
	}
	return d.startRound(out, now, p)
}

// handleAccusation refutes a suspicion of this node, at most once per Interval. It ignores a
// suspicion of a future incarnation, which no honest node sends.
func (d *Detector) handleAccusation(out []Effect, now time.Duration, ev Heard) []Effect {
	v := &d.own
	if ev.Alive || v.inc.Epoch == 0 || ev.Compare(v.inc) > 0 {
		return out
	}
	if ev.Incarnation == v.inc {
		v.inc.Count++
	}
	v.accused = true
	return d.refuteIfDue(out, now)
}

func (d *Detector) refuteIfDue(out []Effect, now time.Duration) []Effect {
	v := &d.own
	if !v.accused || v.hasRefuted && now-v.refutedAt < d.cfg.Interval {
		return out
	}
	v.accused, v.refutedAt, v.hasRefuted = false, now, true
	return append(out, Tell{Hint{Peer: d.self, Alive: true, Incarnation: v.inc}})
}

// sendHints sends a due refutation. It also sends this node's suspicions, unless the node doubts
// itself.
func (d *Detector) sendHints(out []Effect, now time.Duration) []Effect {
	out = d.refuteIfDue(out, now)
	if d.isDoubting(now) {
		return out
	}
	tells := 0
	for _, p := range d.watched {
		if p.failed < d.cfg.TellRounds || len(p.accusers) >= enoughAccusers || p.wasTold && now-p.told < suspicionInterval {
			continue
		}
		if tells++; tells > maxSuspicionsPerTick {
			return out // the rest wait for the next tick
		}
		p.told, p.wasTold = now, true
		out = append(out, Tell{Hint{Peer: p.key, Incarnation: p.inc}})
	}
	return out
}
