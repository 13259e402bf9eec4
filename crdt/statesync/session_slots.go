package statesync

import (
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
)

// Limits that share a node's time between sessions. Silent or slow peers, even if they collude,
// delay the other peers by a few seconds at most.
const (
	maxSessions        = 8               // concurrent sessions in each direction
	maxNewPeerSessions = maxSessions / 2 // of those, sessions with new peers
	frameTimeout       = 20 * time.Second
	// sessionTimeout covers all rounds with one peer. Every sessionPace bytes transferred add a
	// second, up to maxSessionTime. Statements that arrive before the timeout are kept.
	sessionTimeout = time.Minute
	sessionPace    = 64 << 10
	maxSessionTime = 10 * time.Minute
	// A session is ended for a waiting peer if its own peer has used preemptLead more time.
	preemptLead = 5 * time.Second
	// usageHalfLife is how fast a peer's used time decays.
	usageHalfLife = time.Minute
	// creditPerStatement is subtracted from a peer's used time for each new statement that it
	// sends.
	creditPerStatement = 10 * time.Millisecond
)

// sessionSlots tracks the sessions in one direction, at most one per peer. It also records how much
// time each peer has used recently without sending new statements.
type sessionSlots struct {
	mu      sync.Mutex
	running map[peer.ID]*sessionSlot
	used    map[peer.ID]usage
}

type usage struct {
	time time.Duration
	at   time.Time
}

// sessionSlot covers all rounds of one session.
type sessionSlot struct {
	peer   peer.ID
	began  time.Time
	stop   func()
	credit time.Duration // protected by sessionSlots.mu
	moved  int           // bytes of the finished rounds
}

// acquire starts a session with p; the caller must release it. If most sessions are running, it
// ends the one whose peer has used the most time, provided p has used preemptLead less. It returns
// nil if there is no room or p already has a session.
func (d *sessionSlots) acquire(p peer.ID, most int, stop func()) *sessionSlot {
	now := time.Now()
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.running == nil {
		d.running, d.used = map[peer.ID]*sessionSlot{}, map[peer.ID]usage{}
	}
	if d.running[p] != nil {
		return nil
	}
	if len(d.running) >= most {
		victim := d.heaviestUser(now)
		if d.usedTime(victim.peer, now) < d.usedTime(p, now)+preemptLead {
			return nil
		}
		d.removeSlot(victim, now)
		victim.stop()
	}
	s := &sessionSlot{peer: p, began: now, stop: stop}
	d.running[p] = s
	return s
}

// heaviestUser returns the session whose peer has used the most time.
func (d *sessionSlots) heaviestUser(now time.Time) (out *sessionSlot) {
	for _, s := range d.running { // any order: a maximum, and ties do not matter
		if out == nil || d.usedTime(s.peer, now) > d.usedTime(out.peer, now) {
			out = s
		}
	}
	return out
}

// usedTime returns the time that a peer has used, including its running session.
func (d *sessionSlots) usedTime(p peer.ID, now time.Time) time.Duration {
	u := d.used[p]
	// Halving in whole steps is precise enough for comparisons.
	t := u.time >> min(max(now.Sub(u.at)/usageHalfLife, 0), 62)
	if s := d.running[p]; s != nil {
		t += max(now.Sub(s.began)-s.credit, 0)
	}
	return t
}

// addCredit credits s with new statements. It ignores a session of the other direction.
func (d *sessionSlots) addCredit(s *sessionSlot, news int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.running[s.peer] == s {
		s.credit += time.Duration(news) * creditPerStatement
	}
}

// release ends a session. Call it also for a session that was ended to make room.
func (d *sessionSlots) release(s *sessionSlot) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.running[s.peer] == s {
		d.removeSlot(s, time.Now())
	}
	s.stop()
}

// removeSlot removes a session and records the time that it used.
func (d *sessionSlots) removeSlot(s *sessionSlot, now time.Time) {
	if len(d.used) >= maxRateCounters {
		delete(d.used, lightestKey(d.used, func(p peer.ID) float64 { return float64(d.usedTime(p, now)) }))
	}
	d.used[s.peer] = usage{d.usedTime(s.peer, now), now}
	delete(d.running, s.peer)
}

// frameDeadline returns the deadline of the next frame, after moved bytes in this round.
func (s *sessionSlot) frameDeadline(moved int, now time.Time) time.Time {
	earned := time.Duration(s.moved+moved) * (time.Second / sessionPace)
	end := s.began.Add(min(sessionTimeout+earned, maxSessionTime))
	if frame := now.Add(frameTimeout); frame.Before(end) {
		return frame
	}
	return end
}
