package appspec

import "cmp"

// ReplicaRelease is what one replica reports about the latest release of its instance.
type ReplicaRelease struct {
	Pack      string
	IsReady   bool
	IsOnTrial bool   // it has yet to become ready with the latest release, or has undone that
	Undone    string // why it has given the latest release up; "": it has not
	IsDead    bool   // its node is, so only Pack and Undone count
}

// Serving tells which of a spec's two releases serves. Each replica tries and undoes a release by itself, so for a
// while both may.
type Serving struct {
	// IsFallback means that the latest release is on trial or undone, so the fallback is the one to keep.
	IsFallback bool
	// HasLatest means that a replica is ready with the latest release. Visitors then get its ports and domains.
	HasLatest bool
	IsReady   bool // a replica is, with either release
	// Undone tells why a replica has given the latest release up, or is "".
	Undone string
	// IsUndoneEverywhere means that, with Undone, no other replica still has the latest pack.
	IsUndoneEverywhere bool
	// Pack is the latest one, or with Undone the pack that such a replica reports.
	Pack string
}

// FindServing judges the reports of an instance's replicas. latest and fallback are the packs of its two releases. A
// caller that does not know the fallback's passes "", and must read neither IsFallback nor HasLatest.
func FindServing(latest, fallback string, replicas []ReplicaRelease) Serving {
	var s Serving
	isOnTrial, keepsLatestPack := false, false
	for _, r := range replicas {
		if r.Undone != "" {
			s.Undone, s.Pack = cmp.Or(s.Undone, r.Undone), cmp.Or(s.Pack, r.Pack)
		} else if r.Pack == latest {
			keepsLatestPack = true
		}
		if r.IsDead {
			continue
		}
		// A VM that has started beside the old one serves before its trial ends.
		runsLatest := !r.IsOnTrial || r.Pack == latest && latest != fallback
		s.HasLatest = s.HasLatest || r.IsReady && runsLatest
		s.IsReady = s.IsReady || r.IsReady
		isOnTrial = isOnTrial || r.IsOnTrial
	}
	s.Pack = cmp.Or(s.Pack, latest)
	s.IsFallback = s.Undone != "" || isOnTrial && !s.HasLatest
	s.IsUndoneEverywhere = s.Undone != "" && !keepsLatestPack
	return s
}

// IsOnlyFallback reports whether visitors can reach no other release than the fallback.
func (s Serving) IsOnlyFallback() bool { return s.IsFallback && !s.HasLatest }
