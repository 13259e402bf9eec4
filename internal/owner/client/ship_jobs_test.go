package client

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/packing/packer"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/jobspec"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

func withJob(t *testing.T, c *Client, pack cid.Cid, cron string) (id cid.Cid) {
	t.Helper()
	must(t, c.WithStore(t.Context(), func(s *store.Store) error {
		root, err := s.Pack(t.Context(), pack)
		must(t, err)
		changed := *root
		changed.Run.Jobs = []storerun.Job{{Name: "report", Cron: cron, Command: []string{"true"}}}
		id, err = s.PutPack(t.Context(), changed, ownerKey)
		return err
	}))
	return id
}

func TestAShipThatChangesOnlyJobsRestartsNothing(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c := n.dial()
	plain := putPack(t, c, "a")
	first := withJob(t, c, plain, "@daily")
	must(t, n.state.SetNode(t.Context(), crdt.Node{Addrs: n.addrs, Labels: map[string]string{plan.FeaturesLabel: plan.OwnFeatures}, Holds: []string{first.String()}}))
	id := shipNow(t, c, ShipRequest{Pack: first})
	before := n.instances()[0]
	i, err := c.API().Instance(t.Context(), id)
	must(t, err)
	must(t, c.Change(t.Context(), i, func(s *crdt.Spec) {
		jobspec.Replace(s, map[string]crdt.Job{"report": s.Jobs["report"], "own": {Cron: "@weekly", Command: []string{"true"}}})
	}))
	var memory packer.Overrides
	must(t, memory.Add("memory", "512M"))
	for _, step := range []struct {
		r    ShipRequest
		want string
	}{
		{ShipRequest{Pack: withJob(t, c, plain, "@hourly")}, "own @weekly report @hourly"},
		{ShipRequest{Pack: first}, "own @weekly report @daily"},
		{ShipRequest{Pack: plain}, "own @weekly"},
		{ShipRequest{Pack: first, Overrides: memory}, "own @weekly"},
	} {
		shipNow(t, c, step.r)
		s, got := n.instances()[0], []string{}
		for _, name := range slices.Sorted(maps.Keys(s.Jobs)) {
			got = append(got, name, s.Jobs[name].Cron)
		}
		if restarts := plan.RestartToken(&s) != plan.RestartToken(&before); strings.Join(got, " ") != step.want || restarts != (step.r.Overrides != nil) || s.Labels[plan.JobsLabel] == "" {
			t.Errorf("got %q, want %q; restarts: %v; labels: %v", got, step.want, restarts, s.Labels)
		}
	}
	must(t, c.Stop(t.Context(), i))
	stopped := n.instances()[0].Jobs["own"]
	must(t, c.Start(t.Context(), i))
	if n.instances()[0].Jobs["own"].Added == stopped.Added {
		t.Error("the job would make up for the time in which the instance was stopped")
	}
}

func TestARollbackDoesNotBringBackAJobThatAShipHasRemoved(t *testing.T) {
	t.Parallel()
	c := newNode(t).dial()
	first, second := putPack(t, c, "a"), putPack(t, c, "b")
	var built store.Root
	built.Run.Jobs = []storerun.Job{{Name: "purge", Cron: "@daily"}, {Name: "report", Cron: "@daily"}}
	before := crdt.Spec{Pack: first.String(), Generation: 2, Jobs: map[string]crdt.Job{"report": {Cron: "@weekly", Command: []string{"true"}, FromPack: true}}}
	s := before
	SetSpecPack(&s, second, &store.Root{})
	must(t, s.SetFallback(&before, nil, time.Minute))
	if SetSpecPack(&s, first, &built); len(s.Jobs) != 1 || s.Jobs["report"].Cron != "@weekly" {
		t.Errorf("the jobs are %+v", s.Jobs)
	}
}

func TestJobsThatNoNodeWouldRunAreRefused(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c := n.dial()
	must(t, n.state.SetNode(t.Context(), crdt.Node{}))
	if _, err := c.PlanShip(t.Context(), ShipRequest{Pack: withJob(t, c, putPack(t, c, "a"), "@daily")}); Code(err) != codes.Unsupported {
		t.Errorf("on an older node: %v", err)
	}
	confidential := crdt.Spec{Grant: &crdt.Grant{}, Jobs: map[string]crdt.Job{"a": {Cron: "@daily"}}}
	if err := c.CheckJobs(t.Context(), crdt.Spec{}, confidential, n.addInstance("db")); !errors.Is(err, storerun.ErrConfidentialJobs) {
		t.Errorf("for a confidential instance: %v", err)
	}
}

func TestAShipSaysWhichAddedJobItReplacesAndARollbackReturnsIt(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c := n.dial()
	must(t, n.state.SetNode(t.Context(), crdt.Node{Addrs: n.addrs, Labels: map[string]string{plan.FeaturesLabel: plan.OwnFeatures}}))
	first, second := putPack(t, c, "a"), putPack(t, c, "b")
	var built store.Root
	built.Run.Jobs = []storerun.Job{{Name: "dump", Cron: "@hourly", Command: []string{"true"}}}
	own := crdt.Job{Cron: "@daily", Command: []string{"pg_dumpall"}}
	before := crdt.Spec{Name: "db", Pack: first.String(), Generation: 2, Jobs: map[string]crdt.Job{"dump": own, "removed": own}}
	shipped := before
	ShipRequest{Pack: second}.release(&shipped, second, &built, true)
	must(t, shipped.SetFallback(&before, nil, time.Minute))
	ctx, heard := listen(t)
	must(t, c.CheckJobs(ctx, before, shipped, api.Instance{}))
	if got := heard.texts(progress.TypeWarning); len(got) != 1 || !strings.Contains(got[0], `job dump replaces the one that form jobs add gave db, which ran at "@daily": pg_dumpall`) {
		t.Errorf("the warnings are %q", got)
	}
	delete(shipped.Jobs, "removed")
	for how, goBack := range map[string]func(*crdt.Spec){
		"by the nodes":     func(s *crdt.Spec) { *s, _ = s.Previous() },
		"with the disks":   func(s *crdt.Spec) { SetSpecPack(s, first, &store.Root{}) },
		"with empty disks": func(s *crdt.Spec) { ShipRequest{Pack: first, isRollback: true}.release(s, first, &store.Root{}, true) },
	} {
		s := shipped
		goBack(&s)
		got := s.Jobs["dump"]
		if got.Added = 0; len(s.Jobs) != 1 || !got.Equal(own) {
			t.Errorf("after a rollback %s, the jobs are %+v", how, s.Jobs)
		}
	}
}
