package client

import (
	"crypto/ed25519"
	"maps"
	"slices"
	"testing"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/keystore"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

func TestVolumeDefaultsToOneReplica(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ volumes, formfile, flag, running, want int }{
		{want: 2},
		{volumes: 1, want: 1},
		{volumes: 1, formfile: 3, want: 3},
		{volumes: 1, flag: 2, want: 2},
		{volumes: 1, running: 2, want: 2}, // an update removes no replica
	} {
		var root store.Root
		root.Run.Replicas, root.Run.Volumes = c.formfile, make([]storerun.Volume, c.volumes)
		spec := crdt.Spec{Replicas: c.running}
		ShipRequest{Settings: Settings{Replicas: c.flag}}.release(&spec, cid.MustParse(somePack), &root, c.running > 0)
		if spec.Replicas != c.want {
			t.Errorf("%+v: %d replicas", c, spec.Replicas)
		}
	}
}

func TestShipOverridesCanBeRemoved(t *testing.T) {
	t.Parallel()
	read := func(flag string, list ...string) Edits {
		t.Helper()
		e, err := ParseEdits(flag, list)
		must(t, err)
		return e
	}
	id, root := cid.MustParse(somePack), &store.Root{Run: store.RunConfig{VCPU: 1, Replicas: 3}}
	var s crdt.Spec
	first := ShipRequest{Settings: Settings{Env: read("--env", "A=1", "B=2"), Labels: read("--label", "zone=a"), SSHKeys: []string{"own", "mate"}, Replicas: 5}}
	first.release(&s, id, root, false)
	if s.Replicas != 5 || len(s.Env) != 2 || s.Labels["zone"] != "a" || !slices.Equal(s.SSHKeys, []string{"own", "mate"}) {
		t.Fatalf("created %+v", s)
	}
	env := s.Env
	second := ShipRequest{Settings: Settings{Env: read("--env", "A-", "C=-", "D=a=b-"), Labels: read("--label", "zone-", "none-"), SSHKeys: []string{"own"}}}
	second.release(&s, id, root, true)
	if want := map[string]string{"B": "2", "C": "-", "D": "a=b-"}; !maps.Equal(s.Env, want) || len(s.Labels) != 0 {
		t.Errorf("env %v, want %v; labels %v", s.Env, want, s.Labels)
	}
	if !slices.Equal(s.SSHKeys, []string{"own"}) {
		t.Errorf("the spec has the SSH keys %q, want only own", s.SSHKeys)
	}
	if env["A"] != "1" {
		t.Error("apply modified the old spec's env map")
	}
}

func TestAuthorizedKeys(t *testing.T) {
	t.Parallel()
	if got := joinKeys("own", []string{"c", "b", "c", "own"}); !slices.Equal(got, []string{"own", "c", "b"}) {
		t.Errorf("%q", got)
	}
}

func TestDelegateKeepsTheOwnersSSHKeys(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	owner := n.dial()
	first, second := putPack(t, owner, "one"), putPack(t, owner, "two")
	i, err := owner.API().Instance(t.Context(), shipNow(t, owner, ShipRequest{Pack: first}))
	must(t, err)
	must(t, owner.Delegate(t.Context(), i, stmt.KeyOf(testKey(7)), true))
	cfg := owner.cfg
	cfg.Key, cfg.ActsFor = func() (ed25519.PrivateKey, error) { return testKey(7), nil }, i.Owner
	ci, err := Dial(t.Context(), cfg)
	must(t, err)
	defer func() { must(t, ci.Close()) }()

	shipNow(t, ci, ShipRequest{Pack: second})
	if s := n.instances()[0]; s.Pack != second.String() || len(s.SSHKeys) != 1 || !slices.Equal(s.SSHKeys, i.Spec.SSHKeys) {
		t.Errorf("after the delegate's ship, %s has the keys %q, want %q", s.Pack, s.SSHKeys, i.Spec.SSHKeys)
	}
	more, err := keystore.AuthorizedKey(testKey(8))
	must(t, err)
	must(t, ci.Update(t.Context(), i, Settings{SSHKeys: []string{more}}))
	if got := n.instances()[0].SSHKeys; len(got) != 2 || !slices.Contains(got, more) || !slices.Contains(got, i.Spec.SSHKeys[0]) {
		t.Errorf("after the delegate added a key: %q", got)
	}
}
