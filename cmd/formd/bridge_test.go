package main

import (
	"path/filepath"
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/node/config"
)

func TestOnlyOperatorsGuestsJoinTheBridge(t *testing.T) {
	id := &identity{Key: newKey(t), RootKey: newKey(t)}
	id.Name, id.Root = privateName, stmt.KeyOf(id.RootKey)
	configured, met, named, stranger := stmt.KeyOf(newKey(t)), stmt.KeyOf(newKey(t)), stmt.KeyOf(newKey(t)), stmt.KeyOf(newKey(t))
	d := &formd{id: id, cfg: config.Config{VMNet: "bridge", VMDriver: "qemu", Bridge: "br0", Accept: []string{"any"}, Operator: []string{configured.String()}}}
	var err error
	if d.accept, err = newAcceptance(d.cfg, true, filepath.Join(t.TempDir(), "operators.json")); err != nil {
		t.Fatal(err)
	}
	if err := d.accept.addOperator(met); err != nil {
		t.Fatal(err)
	}
	d.state = openTestState(t, id)
	if err := d.state.NameOperator(t.Context(), id.nodeKey(), named); err != nil {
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
