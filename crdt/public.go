package crdt

// Public reports whether the root key has ever published a ticket, so that anybody may be a
// member. It is false in an open network.
func (v *View) Public() bool { return v.members.public > 0 }

// countPublic counts an admission that is added (1) or dropped (-1). a may be nil. An admission by a
// public invite counts besides the root's own statement, so that a peer cannot hide from a newcomer
// that the network is public.
func (m *memberState) countPublic(a *admission, delta int) {
	if a != nil && a.public {
		m.public += delta
	}
}

// maxPublicAdmission is the size limit of an admission by a public invite, which anybody can sign.
const maxPublicAdmission = 1 << 10

// publicRank puts the members with a budget behind all other members: see View.Rank.
const publicRank = 1 << 40

func (a *admission) rank() uint64 {
	if a.budget > 0 {
		return publicRank + uint64(a.expires)
	}
	return uint64(a.expires)
}
