package ship_test

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

func withJob(t *testing.T, c *client.Client, pack cid.Cid, cron string) (id cid.Cid) {
	t.Helper()
	must(t, c.WithStore(t.Context(), func(s *store.Store) error {
		root, err := s.Pack(t.Context(), pack)
		must(t, err)
		changed := *root
		changed.Run.Jobs = []storerun.Job{{Name: "report", Cron: cron, Command: []string{"true"}}}
		id, err = s.PutPack(t.Context(), changed, clienttest.OwnerKey)
		return err
	}))
	return id
}

func TestAShipThatChangesOnlyJobsRestartsNothing(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c := n.Dial()
	plain := clienttest.PutPack(t, c, "a")
	first := withJob(t, c, plain, "@daily")
	must(t, n.State.SetNode(t.Context(), crdt.Node{Addrs: n.Addrs, Labels: map[string]string{nodelabel.Features: nodelabel.OwnFeatures}, Holds: []string{first.String()}}))
	id := shiptest.Apply(t, c, ship.Request{Pack: first})
	before := n.Instances()[0]
	i, err := c.API().Instance(t.Context(), id)
	must(t, err)
	must(t, edit.Spec(t.Context(), c, i, func(s *appspec.Spec) {
		jobspec.Replace(s, map[string]appspec.Job{"report": s.Jobs["report"], "own": {Cron: "@weekly", Command: []string{"true"}}})
	}))
	var memory packer.Overrides
	must(t, memory.Add("memory", "512M"))
	for _, step := range []struct {
		r    ship.Request
		want string
	}{
		{ship.Request{Pack: withJob(t, c, plain, "@hourly")}, "own @weekly report @hourly"},
		{ship.Request{Pack: first}, "own @weekly report @daily"},
		{ship.Request{Pack: plain}, "own @weekly"},
		{ship.Request{Pack: first, Overrides: memory}, "own @weekly"},
	} {
		shiptest.Apply(t, c, step.r)
		s, got := n.Instances()[0], []string{}
		for _, name := range slices.Sorted(maps.Keys(s.Jobs)) {
			got = append(got, name, s.Jobs[name].Cron)
		}
		if restarts := s.RestartToken() != before.RestartToken(); strings.Join(got, " ") != step.want || restarts != (step.r.Overrides != nil) || s.Labels[nodelabel.Jobs] == "" {
			t.Errorf("got %q, want %q; restarts: %v; labels: %v", got, step.want, restarts, s.Labels)
		}
	}
	must(t, lifecycle.Stop(t.Context(), c, i))
	stopped := n.Instances()[0].Jobs["own"]
	must(t, lifecycle.Start(t.Context(), c, i))
	if n.Instances()[0].Jobs["own"].Added == stopped.Added {
		t.Error("the job would make up for the time in which the instance was stopped")
	}
}

func TestARollbackDoesNotBringBackAJobThatAShipHasRemoved(t *testing.T) {
	t.Parallel()
	c := clienttest.NewNode(t).Dial()
	first, second := clienttest.PutPack(t, c, "a"), clienttest.PutPack(t, c, "b")
	var built rootnode.Root
	built.Run.Jobs = []storerun.Job{{Name: "purge", Cron: "@daily"}, {Name: "report", Cron: "@daily"}}
	before := appspec.Spec{
		Pack:       first.String(),
		Generation: 2,
		Jobs:       map[string]appspec.Job{"report": {Cron: "@weekly", Command: []string{"true"}, FromPack: true}},
	}
	s := before
	edit.SetSpecPack(&s, second, &rootnode.Root{})
	must(t, s.SetFallback(&before, nil, time.Minute))
	edit.SetSpecPack(&s, first, &built)
	if len(s.Jobs) != 1 || s.Jobs["report"].Cron != "@weekly" {
		t.Errorf("the jobs are %+v", s.Jobs)
	}
}

func TestAConfidentialInstanceHasNoJobs(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c := n.Dial()
	confidential := appspec.Spec{Grant: &appspec.Grant{}, Jobs: map[string]appspec.Job{"a": {Cron: "@daily"}}}
	if err := ship.CheckJobs(t.Context(), c, appspec.Spec{}, confidential, n.AddInstance("db")); !errors.Is(err, storerun.ErrConfidentialJobs) {
		t.Errorf("for a confidential instance: %v", err)
	}
}
