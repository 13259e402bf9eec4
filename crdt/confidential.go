package crdt

import (
	"encoding/base64"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/crdt/stmt"
)

// checkRecipients keeps the secrets of a confidential instance from its nodes.
func checkRecipients(spec *appspec.Spec, b *secretBody) error {
	if !spec.IsConfidential() || b.Gone || b.Name == appspec.BackupsSecret || spec.Grant != nil && slices.Equal(b.To, []stmt.Key{spec.Grant.Key}) {
		return nil
	}
	return fmt.Errorf("%w: a secret of a confidential instance is encrypted to that instance's key, and to no node", stmt.ErrInvalid)
}

// dropUnprovenKeys removes the mesh keys that a confidential guest has not signed. Otherwise its host could
// take its place on the mesh.
func (iv *instView) dropUnprovenKeys() {
	if !iv.spec.IsConfidential() {
		return
	}
	for i := range iv.claims {
		c := &iv.claims[i]
		proof, err := base64.RawStdEncoding.DecodeString(c.MeshKeyProof)
		if err != nil || iv.spec.Grant == nil || !instancekey.IsMeshKeyProven(iv.spec.Grant.Key, c.Slot, c.MeshKey, proof) {
			c.MeshKey, c.MeshKeyProof = "", ""
		}
		c.Release.NextKey = ""
	}
}

// GrantStatements returns the statements from which a confidential guest learns what the owner orders for an
// instance, and whether nodes may run it. They are ChainStatements without claims, the secrets, the
// revocations of nodes, and the admissions of nodes with the vouches for them. It returns nil for an unknown
// instance. Do not modify the byte slices.
func (s *State) GrantStatements(id appspec.DocID, nodes []stmt.Key) [][]byte {
	chain := s.ChainStatements(id, func(Claim) bool { return false })
	if chain == nil {
		return nil
	}
	vouches, signers := s.vouchStatements([]appspec.DocID{id}, nodes)
	who := sortedKeys(slices.Concat(nodes, signers))
	var members [][]byte
	for _, key := range who {
		members = append(members, s.members.statementsAbout(key)...)
	}
	return slices.Concat(chain, members, s.members.nodeRevocations(who), vouches, s.secretStatements(id))
}
