package client

import (
	"maps"
	"slices"
	"testing"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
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
