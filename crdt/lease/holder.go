package lease

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Ask is a request to be sent to one voter.
type Ask struct {
	To stmt.Key
	Request
}

// Holder collects the votes for one instance. It is not safe for concurrent use.
type Holder struct {
	times  Times
	base   Request // the fields that all requests share
	voters []stmt.Key

	round   uint64
	began   time.Duration // start of this round
	open    bool
	renews  bool                // this round began while the lease was held
	failed  uint64              // renewal rounds that ended without a majority
	answers map[stmt.Key]Answer // of this round
	ended   map[stmt.Key]Answer // of the last round that has ended
	waited  bool                // that round timed out
	last    map[stmt.Key]uint64 // nonce of each voter's last unreleased grant
	until   time.Duration       // the VM may run until then
	next    time.Duration
}

// NewHolder returns a holder whose requests are copies of base, apart from Nonce, Held and Release.
// nonce must be random for each Holder. until is the deadline that the VM's shim got from an
// earlier Holder, in this daemon or a previous one; it is 0 if there is no VM.
func NewHolder(t Times, base Request, voters []stmt.Key, nonce uint64, until time.Duration) *Holder {
	base.Held, base.Release = false, false
	return &Holder{
		times: t, base: base, voters: slices.Clone(voters), round: nonce, until: until,
		answers: map[stmt.Key]Answer{}, last: map[stmt.Key]uint64{},
	}
}

// Until returns the time by which the VM must have stopped.
func (h *Holder) Until() time.Duration { return h.until }

// Next returns when Tick is due.
func (h *Holder) Next() time.Duration { return h.next }

// Failed counts the renewal rounds that ended without a majority.
func (h *Holder) Failed() uint64 { return h.failed }

// Set returns the ID of the voters.
func (h *Holder) Set() SetID { return h.base.Set }

// Each event happens after the lease time divided by its constant.
const (
	renewPart = 3  // a renewal starts
	roundPart = 6  // a renewal times out
	firstPart = 15 // a round without a lease times out
	retryPart = 30 // a failed round is retried
)

// Tick begins a round when one is due.
func (h *Holder) Tick(now time.Duration) []Ask {
	if now < h.next {
		return nil
	}
	if h.open {
		asks := h.giveUp(now)
		h.waited = true
		if asks != nil {
			return asks
		}
	}
	h.round++
	h.began, h.open, h.next = now, true, now+h.times.Lease/roundPart
	if h.renews = now < h.until; !h.renews {
		h.next = now + h.times.Lease/firstPart
	}
	clear(h.answers)
	out := make([]Ask, 0, len(h.voters))
	for _, k := range h.voters {
		r := h.base
		r.Nonce, r.Held = h.round, h.renews
		out = append(out, Ask{k, r})
	}
	return out
}

// Answer processes a voter's answer to the request with that nonce. It counts only each voter's
// first answer in the current round.
func (h *Holder) Answer(now time.Duration, from stmt.Key, nonce uint64, a Answer) []Ask {
	if !h.open || nonce != h.round || now-h.began > h.times.Lease/roundPart || !slices.Contains(h.voters, from) {
		return nil
	}
	if _, twice := h.answers[from]; twice {
		return nil
	}
	h.answers[from] = a
	if a.Granted {
		h.last[from] = nonce
	}
	granted := lists.CountValues(h.answers, func(a Answer) bool { return a.Granted })
	switch {
	case 2*granted > len(h.voters):
		h.endRound()
		// Count from the request, because the voters count from their later answers.
		h.until = max(h.until, h.began+h.times.Lease-h.times.Margin)
		h.next = h.began + h.times.Lease/renewPart
	case 2*(len(h.voters)-len(h.answers)+granted) <= len(h.voters):
		return h.giveUp(now)
	}
	return nil
}

// endRound closes a round, and keeps its answers until the next round has ended.
func (h *Holder) endRound() {
	h.open, h.waited, h.ended = false, false, maps.Clone(h.answers)
}

// giveUp ends a round without a majority. If no VM can still be running, it releases the votes;
// otherwise concurrent requesters could block each other forever. Under contention it also backs
// off for a time that differs between holders.
func (h *Holder) giveUp(now time.Duration) []Ask {
	h.endRound()
	if h.renews {
		h.failed++
	}
	pause := h.times.Lease / retryPart
	if now >= h.until && h.isContended() {
		pause *= 1 + h.backoffFactor()
	}
	h.next = now + pause
	if !h.surelyStopped(now) {
		return nil
	}
	return h.Release()
}

// surelyStopped reports whether the VM cannot be running under an earlier lease. Its shim may be
// late by the margin.
func (h *Holder) surelyStopped(now time.Duration) bool {
	return h.until == 0 || now >= h.until+h.times.Margin
}

func (h *Holder) isContended() bool {
	return lists.CountValues(h.answers, func(a Answer) bool { return a.Busy }) > 0
}

// backoffFactor returns 0 to 15, as a hash of the holder and the round.
func (h *Holder) backoffFactor() time.Duration {
	b := binary.BigEndian.AppendUint64(h.base.Holder[:], h.round)
	return time.Duration(sha256.Sum256(b)[0] & 15)
}

// Release returns the requests that give back the granted votes. Call it only if the VM has stopped
// and will not run under these votes.
func (h *Holder) Release() []Ask {
	var out []Ask
	for _, k := range h.voters {
		if nonce, ok := h.last[k]; ok {
			r := h.base
			r.Nonce, r.Release = nonce, true
			out = append(out, Ask{k, r})
		}
	}
	clear(h.last)
	return out
}

// Outdated reports whether a voter knows a later claim on the slot, and has promised its vote to
// nobody.
func (h *Holder) Outdated() bool {
	return lists.CountValues(h.answers, func(a Answer) bool { return a.Later }) > 0
}

// Missing describes how many voters granted in the last finished round, and the first refusal. It
// is empty while the lease is held.
func (h *Holder) Missing(now time.Duration) string { return h.Explain(now, nil) }

// Explain is like Missing, but lists every voter that did not grant, formatted by show.
func (h *Holder) Explain(now time.Duration, show func(stmt.Key) string) string {
	if now < h.until {
		return ""
	}
	granted, others := 0, []string(nil)
	for _, k := range h.voters {
		a, answered := h.ended[k]
		switch {
		case a.Granted:
			granted++
		case answered && show != nil:
			others = append(others, show(k)+" refuses: "+a.Reason)
		case answered:
			others = append(others, a.Reason)
		case h.waited && show != nil:
			others = append(others, show(k)+" does not answer")
		}
	}
	text := fmt.Sprintf("%d of %d voters grant the lease", granted, len(h.voters))
	if len(others) == 0 {
		return text
	}
	if show == nil {
		others = others[:1]
	}
	return text + ": " + strings.Join(others, "; ")
}
