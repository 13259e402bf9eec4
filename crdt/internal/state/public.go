package state

// Public reports whether the root key has ever published a ticket, so that strangers may be
// members. It is false in an open network.
func (v *View) Public() bool { return v.members.public > 0 }

// countPublic counts an admission that is added (1) or dropped (-1). a may be nil. An admission by a
// public invite counts besides the root's own statement, so that a peer cannot hide from a newcomer
// that the network is public.
func (m *memberState) countPublic(a *admission, delta int) {
	if a != nil && a.public {
		m.public += delta
	}
}
