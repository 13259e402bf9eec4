package ship

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

func TestOnlyAnEphemeralAppDefaultsToTwoReplicas(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		ephemeral                              []string
		volumes, formfile, flag, running, want int
	}{
		{want: 1},
		{ephemeral: []string{"/"}, want: 2},
		{ephemeral: []string{"/cache"}, want: 1},
		{ephemeral: []string{"/"}, volumes: 1, want: 1},
		{volumes: 1, want: 1},
		{volumes: 1, formfile: 3, want: 3},
		{volumes: 1, flag: 2, want: 2},
		{volumes: 1, running: 2, want: 2}, // an update removes no replica
	} {
		var root rootnode.Root
		root.Run.Replicas, root.Run.Volumes = c.formfile, make([]storerun.Volume, c.volumes)
		root.Run.Ephemeral = c.ephemeral
		spec := appspec.Spec{Replicas: c.running}
		Request{Replicas: c.flag}.release(&spec, cid.MustParse(clienttest.SomePack), &root, c.running > 0)
		if spec.Replicas != c.want {
			t.Errorf("%+v: %d replicas", c, spec.Replicas)
		}
	}
}

func TestShipOverridesCanBeRemoved(t *testing.T) {
	t.Parallel()
	read := func(flag string, list ...string) client.Edits {
		t.Helper()
		e, err := ParseEdits(flag, list)
		must(t, err)
		return e
	}
	id, root := cid.MustParse(clienttest.SomePack), &rootnode.Root{Run: rootnode.RunConfig{VCPU: 1, Replicas: 3}}
	var s appspec.Spec
	first := Request{Env: read("--env", "A=1", "B=2"), Labels: read("--label", "zone=a"), SSHKeys: []string{"own", "mate"}, Replicas: 5}
	first.release(&s, id, root, false)
	if s.Replicas != 5 || len(s.Env) != 2 || s.Labels["zone"] != "a" || !slices.Equal(s.SSHKeys, []string{"own", "mate"}) {
		t.Fatalf("created %+v", s)
	}
	env := s.Env
	second := Request{Env: read("--env", "A-", "C=-", "D=a=b-"), Labels: read("--label", "zone-", "none-"), SSHKeys: []string{"own"}}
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

func TestAShipReplacesOnlyAnEqualAddedJobAndARollbackReturnsIt(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c := n.Dial()
	must(t, n.State.SetNode(t.Context(), crdt.Node{Addrs: n.Addrs, Labels: map[string]string{nodelabel.Features: nodelabel.OwnFeatures}}))
	first, second := clienttest.PutPack(t, c, "a"), clienttest.PutPack(t, c, "b")
	var built rootnode.Root
	built.Run.Jobs = []storerun.Job{{Name: "dump", Cron: "@hourly", Command: []string{"true"}}}
	own := appspec.Job{Cron: "@daily", Command: []string{"pg_dumpall"}}
	before := appspec.Spec{Name: "db", Pack: first.String(), Generation: 2, Jobs: map[string]appspec.Job{"dump": own, "removed": own}}
	shipped := before
	Request{Pack: second}.release(&shipped, second, &built, true)
	must(t, shipped.SetFallback(&before, nil, time.Minute))
	if err := CheckJobs(t.Context(), c, before, shipped, api.Instance{}); err == nil || !strings.Contains(err.Error(), `added job dump, which runs pg_dumpall at "@daily"`) {
		t.Errorf("the file's job replaces another: %v", err)
	}
	built.Run.Jobs[0].Cron, built.Run.Jobs[0].Command = own.Cron, own.Command
	shipped = before
	Request{Pack: second}.release(&shipped, second, &built, true)
	must(t, shipped.SetFallback(&before, nil, time.Minute))
	must(t, CheckJobs(t.Context(), c, before, shipped, api.Instance{}))
	delete(shipped.Jobs, "removed")
	for how, goBack := range map[string]func(*appspec.Spec){
		"by the nodes":   func(s *appspec.Spec) { *s, _ = s.Previous() },
		"with the disks": func(s *appspec.Spec) { edit.SetSpecPack(s, first, &rootnode.Root{}) },
		"with empty disks": func(s *appspec.Spec) {
			Request{Pack: first, Intent: ForRollback(nil)}.release(s, first, &rootnode.Root{}, true)
		},
	} {
		s := shipped
		goBack(&s)
		got := s.Jobs["dump"]
		if got.Added = 0; len(s.Jobs) != 1 || !got.Equal(own) {
			t.Errorf("after a rollback %s, the jobs are %+v", how, s.Jobs)
		}
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
