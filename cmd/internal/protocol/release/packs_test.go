package release

import (
	"crypto/ed25519"
	"slices"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestANodeKeepsThePackOfAnInstanceUntilAHostHasIt(t *testing.T) {
	const pack = "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"
	key, network := ed25519.NewKeyFromSeed(make([]byte, 32)), stmt.NewNetworkID("test", stmt.Key{})
	self, limit := stmt.KeyOf(key), stmt.Quota{Disk: 1 << 30}
	for _, c := range []struct {
		name                     string
		terms                    nodelabel.Terms
		holds                    []string
		isClaimed, isFull, keeps bool
	}{
		{name: "no node is eligible", holds: []string{pack}, keeps: true},
		{name: "the disk is nearly full", isFull: true, keeps: true},
		{name: "the host still fetches it", isClaimed: true, keeps: true},
		{name: "the host has it", isClaimed: true, holds: []string{pack}},
		{name: "the operator refuses the owner", terms: nodelabel.Terms{Refusals: []nodelabel.Refusal{{Owner: self}}}},
		{name: "a limited owner", terms: nodelabel.Terms{PerOwner: limit}, keeps: true},
		{name: "a limited owner on a nearly full disk", terms: nodelabel.Terms{PerOwner: limit}, isFull: true},
		{name: "an operator on a nearly full disk", terms: nodelabel.Terms{PerOwner: limit, Operators: []stmt.Key{self}}, isFull: true, keeps: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			node, err := statesync.Open(statesync.ReplicaConfig{Dir: t.TempDir(), Key: key, Network: network, Engine: crdt.NewModel()})
			must(err)
			defer func() { must(node.Close()) }()
			author, err := authors.New(key, network, nil)
			must(err)
			id, raws, err := author.Create(appspec.Spec{Name: "web", Pack: pack})
			must(err)
			_, err = node.Submit(t.Context(), raws...)
			must(err)
			must(node.SetNode(t.Context(), crdt.Node{Labels: c.terms.Labels(), Holds: c.holds}))
			if c.isClaimed {
				must(node.SetClaims(t.Context(), []crdt.Claim{{Instance: id, Owner: self, Phase: crdt.ClaimFetching, Generation: 1, Pack: pack}}))
			}
			if keeps := slices.Contains(AwaitedPacks(node.View(), self, !c.isFull), pack); keeps != c.keeps {
				t.Errorf("the node keeps the pack: %v, want %v", keeps, c.keeps)
			}
		})
	}
}
