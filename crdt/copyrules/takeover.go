package copyrules

import "slices"

// Override is the owner's order that one node takes over without a quorum. An attempt that is given up
// leaves the members that it has reached in an era that only an Override can complete. So the node
// first tries the attempt on answers that promise and seal nothing.
type Override struct {
	// Era is higher than that of any earlier override. So the takeover's epoch is later than any
	// that a holder behind a partition may reach.
	Era uint16 `json:"era"`
	// After is the newest epoch that the owner knew of. A later record cancels the order.
	After Epoch `json:"after"`
	// AcceptLoss allows the furthest copy that answers, even if it may lack confirmed writes.
	AcceptLoss bool `json:"accept_loss,omitempty"`
}

// AppliesTo reports whether the order is still to be carried out, given the newest known record.
func (o Override) AppliesTo(r Record) bool { return o.Era > r.Forced.Era() && r.Epoch <= o.After }

// Sealed is what a copy reports when it is sealed.
type Sealed struct {
	// Whole is false if the member has no usable copy.
	Whole bool `json:"whole"`
	// Position is surely in the copy, and no write after Upper is. They differ only after a holder's
	// crash.
	Position Position `json:"position"`
	Upper    Position `json:"upper"`
}

// Takeover is one attempt to become the holder. Its steps are Promised until HasQuorum, Seal until
// Source finds a copy, and Rule once the own copy is level with that one. It may be given up at any
// step. Its slices are never modified, so a copy of a Takeover is independent.
type Takeover struct {
	Self     Member
	Epoch    Epoch
	Override Override // zero: none

	Record   Record // the newest among the promises
	Floor    Position
	Promises []Member
	Seals    []Seal
}

// Seal is a member's answer to the request to seal its copy.
type Seal struct {
	Member Member
	Sealed
}

// NewTakeover begins an attempt. seen is the highest epoch that self has heard of.
func NewTakeover(self Member, seen Epoch, o Override) Takeover {
	return Takeover{Self: self, Epoch: max(seen, Epoch(o.Era)<<eraShift).Next(self), Override: o}
}

// Promised notes a member's state after Voter.Promise has succeeded. It does nothing once a copy is
// sealed.
func (t *Takeover) Promised(by Member, v Voter) {
	if len(t.Seals) > 0 || slices.Contains(t.Promises, by) {
		return
	}
	t.Promises = append(slices.Clip(t.Promises), by)
	if v.Accepted.IsNewer(t.Record) {
		t.Record = v.Accepted
	}
	if t.Floor.Before(v.Floor) {
		t.Floor = v.Floor
	}
}

// HasQuorum reports whether the attempt may go on to seal copies. Only an Override leads from a record
// into a later era. Otherwise a cut-off holder that has merely heard of that era could overtake the
// owner's choice with its old voters.
func (t *Takeover) HasQuorum() bool {
	if t.Record.IsZero() {
		return false
	}
	return t.isForced() || t.Epoch.Era() == t.Record.Epoch.Era() && t.Record.HasQuorum(t.Promises)
}

func (t *Takeover) isForced() bool {
	return t.Override.AppliesTo(t.Record) && t.Override.Era == t.Epoch.Era()
}

// Seal notes that a member has sealed its copy with t.Epoch. The caller has checked HasQuorum.
func (t *Takeover) Seal(m Member, s Sealed) {
	if _, known := t.SealOf(m); !known {
		t.Seals = append(slices.Clip(t.Seals), Seal{m, s})
	}
}

// SealOf returns what a member has reported, and whether it has sealed its copy.
func (t *Takeover) SealOf(m Member) (Sealed, bool) {
	for _, s := range t.Seals {
		if s.Member == m {
			return s.Sealed, true
		}
	}
	return Sealed{}, false
}

// Source returns the copy that the new holder must be level with. If there is none, missing lists the
// copies of the record that have not been sealed; any others are lost or too old.
func (t *Takeover) Source() (source Member, missing []Member, ok bool) {
	var furthest Seal
	allStandbys := len(t.Record.Standbys) > 0
	for _, m := range t.Record.Standbys {
		s, sealed := t.SealOf(m)
		if !sealed {
			missing = append(missing, m)
		}
		if !s.Whole || s.Position.Epoch < t.Record.Epoch {
			allStandbys = false
		} else if furthest.Position.Before(s.Position) {
			furthest = Seal{m, s}
		}
	}
	holder, sealed := t.SealOf(t.Record.Holder)
	if !sealed {
		missing = append([]Member{t.Record.Holder}, missing...)
	}
	current := t.isCurrent(holder, furthest.Position)
	standbysSuffice := allStandbys && !furthest.Position.Before(t.Floor)
	// A restored holder can look like one that has crashed. So a standby that is further wins, if it
	// surely has all confirmed writes.
	hasAll := furthest.Position.Epoch > t.Record.Epoch || standbysSuffice && t.Record.Mode != Async
	switch {
	case current && !(hasAll && holder.Position.Before(furthest.Position)):
		return t.Record.Holder, nil, true
	case current, standbysSuffice:
		return furthest.Member, nil, true
	case t.isForced() && t.Override.AcceptLoss:
		return t.furthestCopy(missing)
	}
	return source, missing, false
}

// isCurrent reports whether the holder's copy shows no sign of having been put back to an earlier
// state, as by the restore of its host.
func (t *Takeover) isCurrent(holder Sealed, standby Position) bool {
	// In a later epoch than the record's, the copy may itself be a standby's, and lag.
	passed := standby.Epoch == t.Record.Epoch && holder.Upper.Before(standby)
	return holder.Whole && holder.Position.Epoch >= t.Record.Epoch && !holder.Position.Before(t.Floor) && !passed
}

func (t *Takeover) furthestCopy(missing []Member) (Member, []Member, bool) {
	var furthest Seal
	for _, s := range t.Seals {
		if s.Whole && (!furthest.Whole || furthest.Position.Before(s.Position)) {
			furthest = s
		}
	}
	if !furthest.Whole {
		return Member{}, missing, false
	}
	return furthest.Member, nil, true
}

// Rule returns the rule with which the new holder proposes its first record. After an Override, the
// new holder is the only voter.
func (t *Takeover) Rule() Rule {
	taken := t.Record
	if t.isForced() {
		taken.Voters, taken.Former, taken.Forced = []Member{t.Self}, nil, t.Epoch
	}
	return Rule{Epoch: t.Epoch, Chosen: taken}
}
