package des

import (
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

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
	return lists.Filter(s.genesis, func(v stmt.Verified) bool {
		st := v.Statement()
		admitted := s.members[st.ID] // zero unless the statement admits a node
		return st.Author == s.root && (admitted == n.key || admitted == stmt.Key{})
	})
}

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
