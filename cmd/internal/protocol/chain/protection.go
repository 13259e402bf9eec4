package chain

import (
	"fmt"
	"slices"

	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
)

// Protection says how well a chain shows that an instance is shielded from its hosts.
type Protection string

// The levels of protection. A report that has failed has none.
const (
	ProtectionNone         Protection = "none"
	ProtectionSimulated    Protection = "UNPROTECTED"
	ProtectionWeak         Protection = "weak"      // on hardware that the reader's defaults refuse
	ProtectionUnchecked    Protection = "unchecked" // the runtime could be anything
	ProtectionConfidential Protection = "confidential"
	ProtectionLocked       Protection = "locked"
)

// Protection returns the level that the links so far support.
func (r *Report) Protection() Protection {
	switch {
	case r.has(Unprotected):
		return ProtectionSimulated
	case !r.Holds() || len(r.Replicas) == 0:
		return ProtectionNone
	case r.has(Weak):
		return ProtectionWeak
	case !r.isOK(KindRuntime):
		return ProtectionUnchecked
	case r.isLocked:
		return ProtectionLocked
	}
	return ProtectionConfidential
}

func (r *Report) has(v Verdict) bool {
	return slices.ContainsFunc(r.Links, func(l Link) bool { return l.Verdict == v })
}

// Require fails a complete report unless it shows ProtectionLocked, or least.
func (r *Report) Require(least Protection) {
	if got := r.Protection(); r.Holds() && got != least && got != ProtectionLocked {
		r.Add(KindRequired, Failed, "the protection is %q, not %q", got, least)
	}
}

// concludeConfidential is Conclusion for evidence. pack describes the pack.
func (r *Report) concludeConfidential(pack string) string {
	who, since := phrase.Count(len(r.Replicas), "replica"), ", and only a connection to its site shows that a guest still runs"
	if r.isLive {
		who, since = "this connection ends in a guest that", ""
	}
	const trust = "If you trust AMD and the base's firmware, kernel and system"
	switch r.Protection() {
	case ProtectionSimulated:
		return fmt.Sprintf("UNPROTECTED: the key %s had ordered %s, but accepts simulated processors, so the evidence proves nothing, and the hosts can read and change a running replica.",
			r.Owner, pack)
	case ProtectionWeak:
		return fmt.Sprintf("The key %s had ordered %s, but accepts processors that may be broken, so its hosts may be able to forge the evidence and read its data.",
			r.Owner, pack)
	case ProtectionUnchecked:
		return fmt.Sprintf("If you trust AMD, %s booted a runtime that the key %s chose for %s; that runtime is unchecked, so it may run something else or show its memory to anybody%s.",
			who, r.Owner, pack, since)
	case ProtectionLocked:
		return fmt.Sprintf("%s, %s booted %s of the key %s, and runs only that, hidden from its hosts and without a login; the owner can still read the volumes, change secret files and ship another release%s.",
			trust, who, pack, r.Owner, since)
	}
	return fmt.Sprintf("%s, %s booted %s of the key %s, hidden from its hosts; the owner can still log in, read everything and change what runs%s.",
		trust, who, pack, r.Owner, since)
}
