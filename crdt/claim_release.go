package crdt

import (
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// ReleaseState is the part of a claim that tells how a replica fares with a new release.
type ReleaseState struct {
	// Trial is the Fallback.From of a release that has not become ready in this replica; 0: none.
	Trial uint64 `cbor:"trial,omitempty"`
	// Undone tells why the replica has given that release up. It then runs the fallback. At most
	// MaxUndone bytes are published.
	Undone string `cbor:"undone,omitempty"`
	// Conflict is true, with Undone, if the new guest has refused to start the app; see codes.Conflict.
	Conflict bool `cbor:"conf,omitempty"`
	// Restart is, with Undone, the Fallback.Restart that the replica has carried out.
	Restart uint64 `cbor:"restart,omitempty"`
	// CrashLoop is true if the app has failed at each of several starts, and was never ready.
	CrashLoop bool `cbor:"loop,omitempty"`
	// NextKey is the mesh key of the VM that starts beside the claim's VM; "": there is none.
	NextKey string `cbor:"next,omitempty"`
	// StartedBeside is true if the claim's VM once was such a VM, and so has its addresses.
	StartedBeside bool `cbor:"beside,omitempty"`
	// HasPrevious is true if a copied replica is on trial, and its disk in use is the fallback's.
	HasPrevious bool `cbor:"prev,omitempty"`
	// Stranded takes the place of Trial in a copied replica that cannot undo the release, because the
	// fallback's disk stayed on the node DiskOn.
	Stranded uint64   `cbor:"stranded,omitempty"`
	DiskOn   stmt.Key `cbor:"diskon,omitzero"`
	// Restored is the Restore.Tag of the restore that the spec names, once the replica has its data.
	Restored uint64 `cbor:"data,omitempty"`
	// Left is the Spec.LeavingTag, if the node is a named host and finds that the leaving ones have handed over.
	Left uint64 `cbor:"left,omitempty"`
}

// MaxUndone limits ReleaseState.Undone, so that a claim fits MaxClaim without its reason.
const MaxUndone = 200

// claimRelease is a ReleaseState in a claim's body.
type claimRelease ReleaseState

// UnmarshalCBOR reads a value of another shape as zero, for the reason given at claimCode.
func (r *claimRelease) UnmarshalCBOR(b []byte) error {
	if stmt.Unmarshal(b, (*ReleaseState)(r)) != nil {
		*r = claimRelease{}
	}
	return nil
}

func (r ReleaseState) encode() claimRelease {
	r.Undone, r.NextKey = cutReason(r.Undone, MaxUndone), string(textOrEmpty(r.NextKey))
	return claimRelease(r)
}

// IsOnTrial reports whether the replica of a claim has yet to become ready with the spec's release,
// and so may return to the fallback or has done so.
func (c *Claim) IsOnTrial(s *appspec.Spec) bool {
	return s.Fallback.From != 0 && (c.Release.Trial == s.Fallback.From || c.SpecGeneration < s.Fallback.From) && s.HasFallback()
}

// WhyUndone returns why the replica of a claim has given up the spec's release, or "" if it has not.
func (c *Claim) WhyUndone(s *appspec.Spec) string {
	if c.Release.Undone == "" || c.Release.Trial != s.Fallback.From || !s.HasFallback() {
		return ""
	}
	return c.Release.Undone
}

// AwaitsRestore reports whether the spec names a restore that the replica of a claim has not finished.
func (c *Claim) AwaitsRestore(s *appspec.Spec) bool {
	r, named := s.Restores[c.Slot]
	return named && c.Release.Restored != r.Tag()
}
