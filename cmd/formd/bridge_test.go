package main

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/node/self/terms"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/rootkey"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestOnlyOperatorsGuestsJoinTheBridge(t *testing.T) {
	id := &identity.Identity{Key: nodetest.NewKey(t), RootKey: nodetest.NewKey(t)}
	id.Name, id.Root = rootkey.NetworkName, stmt.KeyOf(id.RootKey)
	configured, met, named, stranger := stmt.KeyOf(nodetest.NewKey(t)), stmt.KeyOf(nodetest.NewKey(t)), stmt.KeyOf(nodetest.NewKey(t)), stmt.KeyOf(nodetest.NewKey(t))
	d := &formd{id: id, cfg: config.Config{Data: t.TempDir(), VMNet: "bridge", VMDriver: "qemu", Bridge: "br0", Accept: []string{"any"}, Operator: []string{configured.String()}}}
	var err error
	if d.terms, err = terms.New(terms.Config{Settings: d.cfg, Identity: id, View: func() *crdt.View { return d.state.View() }, OnChange: func() {}}); err != nil {
		t.Fatal(err)
	}
	if err := d.terms.AddOperator(met); err != nil {
		t.Fatal(err)
	}
	d.state = nodetest.OpenState(t, id)
	if err := d.state.NameOperator(t.Context(), id.NodeKey(), named); err != nil {
		t.Fatal(err)
	}
	b := d.bridgeConfig(id.Full().Prefix4)
	for _, c := range []struct {
		who, key string
		want     bool
	}{
		{"the configured operator", configured.String(), true},
		{"whoever used the node's socket", met.String(), true},
		{"the operator that the root named", named.String(), true},
		{"a stranger", stranger.String(), false},
		{"nobody", "", false},
	} {
		if b.Serves(c.key) != c.want {
			t.Errorf("%s: %v, want %v", c.who, !c.want, c.want)
		}
	}
	d.cfg.VMNet = "user"
	if d.bridgeConfig(id.Full().Prefix4) != nil {
		t.Error("guests get a bridge interface although VMNet is user")
	}
}
