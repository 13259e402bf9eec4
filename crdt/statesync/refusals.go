package statesync

import (
	"errors"
	"sync/atomic"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// Reason is the class of a refusal. There are few enough classes to count each one.
type Reason int

// The reasons up to RefusedProtocol are offences: an honest replica never causes them, because it
// forwards only what it has verified. The others also occur between honest replicas.
const (
	RefusedSize      Reason = iota // over a limit of the wire format
	RefusedShape                   // not canonical, or not a statement
	RefusedNetwork                 // of another network
	RefusedSignature               // forged
	RefusedProtocol                // a violation of the anti-entropy protocol
	RefusedSender                  // the peer is not a member node
	RefusedRate                    // over a rate limit of the peer or the author
	RefusedAuthority               // the author may not make this statement
	RefusedInvalid                 // against the rules of its kind
	RefusedQuota                   // the author is over a quota
	RefusedFrozen                  // a change of a frozen document
	RefusedExpired                 // an admission by an expired invite
	RefusedStranger                // the author is not known as a member
	RefusedEarly                   // its dependencies have not arrived
	RefusedStale                   // superseded, deleted or revoked
	RefusedOther                   // any other error
	numReasons
)

var reasonNames = [numReasons]string{
	"size", "shape", "network", "signature", "protocol", "sender", "rate", "authority", "invalid",
	"quota", "frozen", "expired", "stranger", "early", "stale", "other",
}

// String returns one word, suitable as a metric label.
func (r Reason) String() string { return reasonNames[r] }

// Offence reports whether only a hostile or broken peer causes this refusal.
func (r Reason) Offence() bool { return r <= RefusedProtocol }

var errRate = errors.New("crdt: rate limit exceeded")

// reasonOf classifies an error from applying a statement, from decoding or from a session.
func reasonOf(err error) Reason {
	for _, c := range []struct {
		err    error
		reason Reason
	}{
		// ErrInvalid comes first, because it may wrap an error of package stmt about the body.
		{stmt.ErrInvalid, RefusedInvalid},
		{stmt.ErrTooLarge, RefusedSize}, {stmt.ErrEncoding, RefusedShape}, {stmt.ErrShape, RefusedShape},
		{stmt.ErrNetwork, RefusedNetwork}, {stmt.ErrSignature, RefusedSignature},
		{stmt.ErrAuthority, RefusedAuthority}, {stmt.ErrExpired, RefusedExpired},
		{crdt.ErrNotMember, RefusedStranger}, {crdt.ErrPending, RefusedEarly}, {crdt.ErrStale, RefusedStale},
		{crdt.ErrQuota, RefusedQuota}, {crdt.ErrFrozen, RefusedFrozen}, {errRate, RefusedRate}, {crdt.ErrProtocol, RefusedProtocol},
	} {
		if errors.Is(err, c.err) {
			return c.reason
		}
	}
	return RefusedOther
}

type refusalCounts [numReasons]atomic.Uint64

func (r *refusalCounts) loadCounts() (by map[Reason]uint64, all uint64) {
	by = make(map[Reason]uint64, numReasons)
	for i := range r {
		n := r[i].Load()
		by[Reason(i)] = n
		all += n
	}
	return by, all
}

// countRefusal counts and reports a refusal.
func (r *Replica) countRefusal(from peer.ID, reason Reason, err error) {
	r.stats.refusals[reason].Add(1)
	r.reportRefusal(from, reason, err)
}

// reportRefusal logs a refusal, rate-limited, and passes an offence to cfg.Offence. The caller must
// not hold mu.
func (r *Replica) reportRefusal(from peer.ID, reason Reason, err error) {
	log := r.cfg.Logger.Debug
	switch {
	case reason >= RefusedFrozen: // these are common between honest peers
	case !r.limits.logLines.allow(peerReason{from, reason}, 1, r.cfg.Now()):
	case reason.Offence():
		log = r.cfg.Logger.Warn
	default:
		log = r.cfg.Logger.Info
	}
	log("refused input from a peer", "peer", from, "reason", reason.String(), "err", err)
	if reason.Offence() && r.cfg.Offence != nil {
		r.cfg.Offence(from, reason)
	}
}
