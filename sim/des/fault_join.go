package des

import "github.com/formthefog/formation/crdt/stmt"

// Absent keeps nodes out of the swarm until Join. Call it before Boot.
func (s *Sim) Absent(nodes ...int) {
	for _, i := range nodes {
		s.nodes[i].isAbsent = true
	}
}

// Join starts an absent node for the first time. It knows only its ticket and its admission, and
// gets the rest from its peers.
func (s *Sim) Join(i int) {
	n := s.nodes[i]
	if !n.isAbsent {
		return
	}
	n.isAbsent = false
	n.disk.base = s.admissionOf(n)
	s.Start(i)
	s.Seen["join"]++
}

// admissionOf returns the statements that a newcomer starts with: those of the root key that admit
// it and all owners.
func (s *Sim) admissionOf(n *node) []stmt.Verified {
	var out []stmt.Verified
	for _, v := range s.genesis {
		if st := v.Statement(); st.Author == s.root && (st.Kind != stmt.KindMember || s.admittedKey(v) == n.key || s.admittedKey(v) == stmt.Key{}) {
			out = append(out, v)
		}
	}
	return out
}

// admittedKey returns the node that an initial member statement admits, or the zero Key.
func (s *Sim) admittedKey(v stmt.Verified) stmt.Key { return s.members[v.Statement().ID] }

// Kill removes a host for good.
func (s *Sim) Kill(i int) {
	s.Crash(i, true)
	s.nodes[i].isGone = true
	s.Seen["kill"]++
}

// Gone reports whether a node was removed for good.
func (s *Sim) Gone(i int) bool { return s.nodes[i].isGone }

// Awaited reports whether a node has yet to join.
func (s *Sim) Awaited(i int) bool { return s.nodes[i].isAbsent }
