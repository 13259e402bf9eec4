package crdt

import (
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt/internal/noderecord"
	"github.com/formthefog/formation/crdt/stmt"
)

// Package noderecord defines and documents these types.
type (
	Node      = noderecord.Node
	Resources = noderecord.Resources
	Version   = noderecord.Version
)

// Limits of a Node.
const (
	MaxHolds = noderecord.MaxHolds
	MaxAddrs = noderecord.MaxAddrs
)

// EncodeNode encodes a node record that names no run.
func EncodeNode(n Node, floor Version) ([]byte, error) {
	return noderecord.Encode(n, floor, noderecord.RunInfo{})
}

func decodeNode(st *stmt.Statement) (*Node, Version, error) {
	n, floor, err := noderecord.Decode(st)
	if err != nil {
		return nil, Version{}, fmt.Errorf("%w: %w", stmt.ErrInvalid, err)
	}
	n.Twin = cutText(n.Twin, maxClaimText)
	return n, floor, nil
}

type nodeReg struct {
	rec
	node  *Node
	floor Version // the node's earlier claims are void
}

// hasBody compares the stored record with an encoded one. Comparing the bytes covers every field.
func (n *nodeReg) hasBody(body []byte) bool {
	st, err := stmt.Reread(n.raw)
	return err == nil && string(st.Body) == string(body)
}

func (s *State) applyNode(st *stmt.Statement, read *Decoded) (bool, error) {
	r := recOf(st)
	if err := s.checkNotForgotten(r); err != nil {
		return false, err
	}
	s.Remember(st.Author)
	old := s.nodes.get(st.Author)
	if old != nil {
		if err := s.checkNewer(st.Kind, r, old.rec, true); err != nil {
			return false, err
		}
		s.ids.drop(old.id)
	}
	s.nodes.set(st.Author, &nodeReg{rec: r, node: read.node, floor: read.floor})
	for _, c := range slices.Clone(s.byNode.get(st.Author)) {
		if c.isBefore(read.floor) {
			s.dropClaim(c.key)
		}
	}
	s.dirtyNode[st.Author] = struct{}{}
	return true, nil
}
