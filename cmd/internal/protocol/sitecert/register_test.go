package sitecert_test

import (
	"crypto/ed25519"
	"fmt"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/sitecert"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// Machines that know nothing of each other each write the registers of another host.
func TestHostsNeverShareARegister(t *testing.T) {
	key, network := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), stmt.NetworkID{1}
	owner, empty := stmt.KeyOf(key), client.ViewOf(network, stmt.Key{}, nil)
	var raws [][]byte
	for n := range sitecert.MaxHosts {
		both := sitecert.Clear(empty, owner, fmt.Sprint(n, ".test"))
		both[1].Name = fmt.Sprint(n, ".test")
		for _, r := range both {
			raw, err := crdt.SignSealed(key, network, r)
			if err != nil {
				t.Fatal(err)
			}
			raws = append(raws, raw)
		}
	}
	v := client.ViewOf(network, stmt.Key{}, raws)
	if n := len(sitecert.List(v, owner)); n != sitecert.MaxHosts || !sitecert.HasRoom(v, owner, "0.test") || sitecert.HasRoom(v, owner, "new.test") {
		t.Errorf("%d hosts have a certificate; want all, and room only for renewals", n)
	}
}
