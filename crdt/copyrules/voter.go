package copyrules

// Voter is what a member remembers. The caller stores each change durably before it answers. Every
// member keeps one, but its answers count only where a record lists it among the voters.
type Voter struct {
	Promised Epoch    `json:"promised"`
	Accepted Record   `json:"accepted,omitzero"`
	Floor    Position `json:"floor,omitzero"`
}

// Promise refuses all epochs below e from now on. It reports false if it has promised e or a later one.
func (v *Voter) Promise(e Epoch) bool {
	if e <= v.Promised {
		return false
	}
	v.Promised = e
	return true
}

// Accept stores r, unless the voter has promised a later epoch or has a newer record.
func (v *Voter) Accept(r Record) bool {
	if r.Epoch < v.Promised || v.Accepted.IsNewer(r) {
		return false
	}
	v.Promised, v.Accepted = r.Epoch, r
	return true
}

// RaiseFloor notes a position that Rule.Keeps has confirmed, and that the holder's Sealed.Position
// would still show after a crash. It reports false if the voter has promised a later epoch.
func (v *Voter) RaiseFloor(p Position) bool {
	if p.Epoch < v.Promised {
		return false
	}
	if v.Floor.Before(p) {
		v.Floor = p
	}
	return true
}
