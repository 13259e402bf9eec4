package client

import (
	"crypto/ed25519"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestAVerifiedStatementVouchesForNoOtherBytesOrNetwork(t *testing.T) {
	t.Parallel()
	network := stmt.NetworkID{1}
	au, err := authors.New(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), network, nil)
	if err != nil {
		t.Fatal(err)
	}
	_, raws, err := au.Create(appspec.Spec{Name: "web"})
	if err != nil {
		t.Fatal(err)
	}
	expect := func(when string, network stmt.NetworkID, want int) {
		if got := len(ViewOf(network, stmt.Key{}, raws).Instances()); got != want {
			t.Errorf("%s: %d instances, want %d", when, got, want)
		}
	}
	expect("at first", network, 1)
	expect("in another network", stmt.NetworkID{2}, 0)
	for at := range raws[1] {
		raws[1][at]++
		expect("with a changed byte", network, 0)
		raws[1][at]--
	}
	expect("again", network, 1)
}
