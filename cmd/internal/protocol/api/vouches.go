package api

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// Vouch is a key's statement that instances which name this key may run on a node.
type Vouch struct {
	By     stmt.Key `json:"by"`
	Node   stmt.Key `json:"node"`
	CPUs   int      `json:"cpus"`         // the most that counts; 0 means no limit
	Memory uint64   `json:"memory_bytes"` // likewise
	Region string   `json:"region"`
	Domain string   `json:"domain"`
	// Withdrawn is true only in the result of a withdrawal.
	Withdrawn bool `json:"withdrawn,omitempty"`
}

// VouchOf converts a vouch of the state.
func VouchOf(by stmt.Key, v appspec.Vouch) Vouch {
	return Vouch{By: by, Node: v.Node, CPUs: v.CPUs, Memory: v.Memory, Region: v.Region, Domain: v.Domain, Withdrawn: v.Withdrawn}
}

// maxShownVouches limits Node.Vouches, because any member can vouch for any node.
const maxShownVouches = 16

// vouchesByNode returns the values of Node.Vouches. Those of first are never left out.
func vouchesByNode(v *crdt.View, first stmt.Key) map[stmt.Key][]Vouch {
	out := map[stmt.Key][]Vouch{}
	for at, list := range append([]appspec.Vouches{v.VouchesBy(first)}, v.Vouchers()...) {
		for _, vouch := range list.List {
			if !vouch.Withdrawn && (at == 0 || list.By != first) && len(out[vouch.Node]) < maxShownVouches {
				out[vouch.Node] = append(out[vouch.Node], VouchOf(list.By, vouch))
			}
		}
	}
	return out
}
