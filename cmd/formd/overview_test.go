package main

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	route "github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/owner/data/move"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/overview"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// overviewRig is three real nodes with fake VMs. All apps but one start on the node victim.
type overviewRig struct {
	*copiesRig
	witness, victim, other *proc
}

// recordingSwarm returns three nodes whose histories have begun. A new node records only the replicas that arrive after
// its first synchronisation.
func recordingSwarm(t *testing.T) []*proc {
	// Nodes take turns, one delay apart. With a shorter delay, the second in turn wins if it notices the death sooner.
	procs := swarm(t, 3, "--takeover-delay", "10s")
	for _, p := range procs {
		testwait.UntilNil(t, time.Minute, "a node to record its synchronisation", func() error {
			missing := errors.New("the event is missing")
			err := p.local.History(t.Context(), api.HistoryOptions{}, func(e history.PastEvent) error {
				if e.Kind == history.KindSynchronised {
					missing = nil
				}
				return nil
			})
			return cmp.Or(err, missing)
		})
	}
	return procs
}

func newOverviewRig(t *testing.T) *overviewRig {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	t.Cleanup(cancel)
	procs := recordingSwarm(t)
	r := &overviewRig{copiesRig: &copiesRig{dataRig: &dataRig{t: t, ctx: ctx, procs: procs, key: nodetest.NewKey(t)}}}
	r.witness, r.victim, r.other = r.procs[0], r.procs[1], r.procs[2]
	r.cfg = verbs.Config{
		Route: route.Route{Socket: r.witness.socket()}, Store: &verbs.Store{Dir: t.TempDir()},
		Key: func() (ed25519.PrivateKey, error) { return r.key, nil },
	}
	r.dial()
	withData, stateless := r.packWith("/data"), r.packWith("")
	r.setDraining(true, r.witness, r.other)
	victim, other := r.victim.key.String(), r.other.key.String()
	secrets := []edit.Secret{{Name: "TOKEN", Value: []byte("x")}}
	for _, app := range []ship.Request{
		{Name: "web", Pack: stateless, Secrets: secrets},
		{Name: "api", Pack: stateless},
		{Name: "db", Pack: withData, Replicate: syncCopies},
		{Name: "pair", Pack: withData, Replicate: syncCopies, On: verbs.Hosts{victim, other}},
		{Name: "files", Pack: withData},
		{Name: "pinned", Pack: stateless, Secrets: secrets, On: verbs.Hosts{victim}},
	} {
		app.Settings.Replicas = 1
		_, err := ship.Run(ctx, r.c, app)
		r.must(err)
	}
	r.await("all apps to be ready", func(s overview.Swarm) bool {
		return len(s.Apps) == 6 && !slices.ContainsFunc(s.Apps, func(a overview.App) bool { return a.Ready == 0 })
	})
	r.setDraining(false, r.witness, r.other)
	r.awaitHolder(nil, 2)
	testwait.Until(t, time.Minute, "the copy of pair", func() bool { return r.instance("pair").Protection[0].InStep == 1 })
	testwait.Until(t, time.Minute, "the spare of web to have its secret", func() bool {
		return slices.ContainsFunc([]*proc{r.witness, r.other}, func(p *proc) bool {
			node, err := r.c.APIOf(ctx, p.key)
			r.must(err)
			salts, err := node.SecretSalts(ctx, r.instance("web").ID)
			r.must(err)
			return len(salts) > 0
		})
	})
	r.addRow("before")
	return r
}

// setDraining waits until all nodes know of the change.
func (r *overviewRig) setDraining(draining bool, procs ...*proc) {
	for _, p := range procs {
		r.must(p.local.Drain(r.ctx, draining))
	}
	for _, asked := range r.procs {
		testwait.Until(r.t, time.Minute, "the nodes to know of a drain", func() bool {
			nodes, err := asked.local.Nodes(r.ctx)
			r.must(err)
			for _, n := range nodes {
				if n.Draining != draining && slices.Contains(procs, r.procOf(n.Key)) {
					return false
				}
			}
			return true
		})
	}
}

func (r *overviewRig) await(what string, done func(overview.Swarm) bool) (s overview.Swarm) {
	r.t.Helper()
	testwait.UntilNil(r.t, time.Minute, what, func() (err error) {
		if s, err = overview.Read(r.ctx, r.c); err == nil && !done(s) {
			err = fmt.Errorf("%+v", s.Apps)
		}
		return err
	})
	return s
}

// runsOn returns the node on which an app's only replica is ready, or the zero key.
func runsOn(s overview.Swarm, name string) stmt.Key {
	for _, a := range s.Apps {
		if a.Name == name && len(a.Replicas) == 1 && a.Replicas[0].Ready {
			return a.Replicas[0].Node
		}
	}
	return stmt.Key{}
}

func TestOverviewPredictsAndRecordsTheDeathOfANode(t *testing.T) {
	r := newOverviewRig(t)
	outcome, err := overview.WhatIf(r.ctx, r.c, r.victim.key.String())
	r.must(err)
	fates, verdicts := map[string]overview.ReplicaFate{}, map[string]string{}
	t.Log(outcome.Summary)
	for _, f := range outcome.Replicas {
		t.Log(f.Text, f.Remedies)
		fates[f.Name], verdicts[f.Name] = f, fmt.Sprintf("%s %v %s", f.Verdict, f.WithData, f.Loss)
	}
	if want := map[string]string{
		"web": "restarts false everything", "api": "restarts false everything", "db": "restarts true nothing",
		"pair": "needs-owner true nothing", "files": "waits false everything", "pinned": "waits false everything",
	}; !maps.Equal(verdicts, want) {
		t.Fatalf("the forecast is %v, want %v", verdicts, want)
	}
	r.wantLines(outcome, "form secret sync pinned", "db would keep 2 of 3 copies in step", "no standby would take over by itself",
		"the copies of db would keep 2 of 3 voters", "pair would keep 1 of 3 copies in step")
	if lines := linesOf(outcome); strings.Contains(lines, "root key") || strings.Count(lines, "form secret sync") != 1 {
		t.Errorf("the node has no root key, and only the secrets of pinned are nowhere else, but the forecast is:\n%s", lines)
	}
	r.checkDiskOfCopies()
	ofStandby, err := overview.WhatIf(r.ctx, r.c, "")
	r.must(err)
	r.wantLines(ofStandby, "has the network's root key; without a copy", "copy root.key")
	if len(ofStandby.Replicas) != 0 || len(ofStandby.Copies) != 1 || len(ofStandby.Voters) != 1 || !ofStandby.Voters[0].Majority {
		t.Errorf("the connected node is only a standby and a voter of db, but the forecast is %+v", ofStandby)
	}

	r.victim.kill()
	s := r.await("the takeovers, and the concerns about the other apps", func(s overview.Swarm) bool {
		kinds := map[string]string{}
		for _, c := range s.Attention {
			if c.Severity == overview.Critical {
				kinds[c.Name] = c.Kind
			}
		}
		return !runsOn(s, "web").IsZero() && !runsOn(s, "api").IsZero() && !runsOn(s, "db").IsZero() &&
			maps.Equal(kinds, map[string]string{"pair": "needs-takeover", "files": "waits-for-node", "pinned": "waits-for-node"})
	})
	for _, c := range s.Attention {
		t.Log(c.Severity, c.Text, c.Remedies)
		if c.Kind == "needs-takeover" && c.Remedies[0].Shown != fates["pair"].Remedies[0].Shown {
			t.Errorf("the remedy is %v, and the forecast was %v", c.Remedies[0], fates["pair"].Remedies)
		}
	}
	order, err := move.PlanTakeover(r.ctx, r.c, move.TakeoverRequest{Instance: r.instance("pair"), Replica: verbs.Ref{Slot: 0}})
	r.must(err)
	_, err = move.Takeover(r.ctx, r.c, order)
	r.must(err)
	s = r.await("pair to run", func(s overview.Swarm) bool { return !runsOn(s, "pair").IsZero() })
	for name, f := range fates {
		if on := runsOn(s, name); on != f.To || on.IsZero() != (f.Verdict == explain.Waits) {
			t.Errorf("%s runs on %v, but the forecast was: %s", name, on, f.Text)
		}
	}
	r.addRow("after") // db has its data
	testwait.UntilNil(t, time.Minute, "the copies that the forecast has told", func() error {
		for _, f := range outcome.Copies {
			if p := r.instance(f.Name).Protection[0]; p.InStep+1 != f.Left || p.Automatic != f.Automatic {
				return fmt.Errorf("%s, but the forecast was: %s", p.Text, f.Text)
			}
		}
		return nil
	})

	drained := r.procOf(runsOn(s, "web"))
	r.must(drained.local.Drain(r.ctx, true))
	r.await("web to leave", func(s overview.Swarm) bool { return !runsOn(s, "web").IsZero() && runsOn(s, "web") != drained.key })
	victim, want := outcome.Name, map[string][]string{}
	for _, name := range []string{"web", "db", "pair"} {
		want[name] = []string{victim + " did not answer"}
	}
	want["web"] = append(want["web"], r.c.NodeName(r.ctx, drained.key)+" was draining")
	for _, line := range r.awaitTimeline(want) {
		t.Log(line)
	}
	r.witness.terminate()
	r.witness.start()
	r.dial()
	r.awaitTimeline(want)
}

// linesOf returns the texts and remedies of a forecast.
func linesOf(o overview.Outcome) (lines string) {
	for _, f := range o.Fates() {
		lines += fmt.Sprintln(f.Text, f.Remedies)
	}
	return lines
}

func (r *overviewRig) wantLines(o overview.Outcome, parts ...string) {
	r.t.Helper()
	for _, part := range parts {
		if lines := linesOf(o); !strings.Contains(lines, part) {
			r.t.Errorf("the forecast lacks %q:\n%s", part, lines)
		}
	}
}

// checkDiskOfCopies compares the owner's usage with what the nodes have reserved for the replicas and their copies.
func (r *overviewRig) checkDiskOfCopies() {
	r.t.Helper()
	var reserved uint64
	for _, n := range r.await("the nodes", func(overview.Swarm) bool { return true }).Nodes {
		reserved += n.Disk - n.FreeDisk
	}
	owner, err := admin.FindMember(r.ctx, r.c, stmt.KeyOf(r.key).String())
	r.must(err)
	if owner.Usage.Disk != reserved {
		r.t.Errorf("the owner uses %d bytes of disk, but the nodes have reserved %d", owner.Usage.Disk, reserved)
	}
}

func TestHistoryOfANodeThatWasDown(t *testing.T) {
	t.Parallel()
	procs := recordingSwarm(t)
	r := &overviewRig{copiesRig: &copiesRig{dataRig: &dataRig{t: t, ctx: t.Context(), procs: procs, key: nodetest.NewKey(t)}}, victim: procs[1]}
	r.cfg = verbs.Config{Store: &verbs.Store{Dir: t.TempDir()}, Key: func() (ed25519.PrivateKey, error) { return r.key, nil }}
	r.use(r.victim)
	r.setDraining(true, procs[0], procs[2])
	_, err := ship.Run(r.ctx, r.c, ship.Request{Name: "web", Pack: r.packWith(""), Replicas: 1})
	r.must(err)
	r.await("web to run", func(s overview.Swarm) bool { return runsOn(s, "web") == r.victim.key })
	r.setDraining(false, procs[0], procs[2])
	r.await("another node to have the pack", func(overview.Swarm) bool {
		nodes, err := r.c.API().Nodes(r.ctx)
		r.must(err)
		return slices.ContainsFunc(nodes, func(n api.Node) bool { return !n.Self && len(n.Holds) > 0 })
	})
	victim := r.c.NodeName(r.ctx, r.victim.key)
	r.awaitStory(r.c, "web started")

	r.victim.kill()
	r.use(procs[0])
	second := r.procOf(runsOn(r.await("a takeover", func(s overview.Swarm) bool { return !runsOn(s, "web").IsZero() && runsOn(s, "web") != r.victim.key }), "web"))
	story := "web started"
	awaitWitnesses := func(more string) {
		story += "; " + more
		for _, p := range []*proc{procs[0], procs[2]} {
			r.use(p)
			r.awaitStory(r.c, story)
		}
	}
	awaitWitnesses(victim + " died; web moved: " + victim + " did not answer")
	r.must(second.local.Drain(r.ctx, true))
	awaitWitnesses("web moved: " + r.c.NodeName(r.ctx, second.key) + " was draining")

	r.victim.start()
	r.use(r.victim)
	witnessed := r.awaitStory(r.c, story+"; "+victim+" returned")
	keyless, err := verbs.Dial(r.ctx, verbs.Config{Route: r.cfg.Route, Keyless: true})
	r.must(err)
	defer func() { r.must(keyless.Close()) }()
	testwait.Until(t, time.Minute, "a timeline without a key to say that it lacks moves", func() bool {
		return len(r.awaitStory(keyless, fmt.Sprintf("web started; %[1]s died; %[1]s returned", victim)).Missing) == 1
	})
	if len(witnessed.Missing) != 0 {
		t.Errorf("the timeline with a key says %q", witnessed.Missing)
	}
}

// awaitStory waits for a timeline whose starts, moves, deaths and returns begin as in want.
func (r *overviewRig) awaitStory(c *verbs.Client, want string) (timeline overview.Timeline) {
	r.t.Helper()
	testwait.UntilNil(r.t, time.Minute, want, func() (err error) {
		timeline, err = overview.History(r.ctx, c, overview.HistoryRequest{})
		r.must(err)
		var story []string
		for _, step := range timeline.Steps {
			switch {
			case step.Kind == history.KindReplicaStarted:
				story = append(story, timeline.Names[step.App]+" started")
			case step.Kind == history.KindReplicaMoved:
				story = append(story, timeline.Names[step.App]+" moved: "+step.Reason)
			case len(step.Effects) == 1 && step.Node == r.victim.key && step.App == "" && step.Effects[0].Kind != overview.Joined:
				story = append(story, timeline.Names[step.Node.String()]+" "+string(step.Effects[0].Kind))
			}
		}
		if got := strings.Join(story, "; "); !strings.HasPrefix(got, want) {
			return errors.New(got)
		}
		return nil
	})
	return timeline
}

// awaitTimeline waits for a timeline that leads from no replica to the present by recorded steps alone, and in which
// the first moves of apps have these reasons. It returns the steps that have effects.
func (r *overviewRig) awaitTimeline(reasons map[string][]string) (lines []string) {
	r.t.Helper()
	testwait.UntilNil(r.t, time.Minute, "the timeline", func() error {
		timeline, err := overview.History(r.ctx, r.c, overview.HistoryRequest{})
		r.must(err)
		present, err := overview.Read(r.ctx, r.c)
		r.must(err)
		placed, dead, moves := map[overview.Placement]bool{}, map[stmt.Key]bool{}, map[string][]string{}
		lines = nil
		for _, step := range timeline.Steps {
			if len(step.Effects) > 0 {
				lines = append(lines, fmt.Sprintf("%s: %s (%s)", step.Kind, step.Text, step.Reason))
			}
			if name := timeline.Names[step.App]; step.Kind == history.KindReplicaMoved && len(moves[name]) < len(reasons[name]) {
				moves[name] = append(moves[name], step.Reason)
			}
			for _, e := range step.Effects {
				switch p := (overview.Placement{App: e.App, Slot: e.Slot, Node: e.Node}); {
				case step.Kind == overview.KindUnrecorded:
					return fmt.Errorf("unrecorded: %+v", step)
				case e.Kind == overview.Arrived:
					placed[p] = true
				case e.Kind == overview.Left:
					delete(placed, p)
				case e.Kind == overview.Died, e.Kind == overview.Returned:
					dead[e.Node] = e.Kind == overview.Died
				}
			}
		}
		want := map[overview.Placement]bool{}
		for _, a := range present.Apps {
			for _, replica := range a.Replicas {
				want[overview.Placement{App: a.ID, Slot: replica.Slot, Node: replica.Node}] = true
			}
		}
		if len(timeline.Start.Replicas) > 0 || !maps.Equal(placed, want) || !dead[r.victim.key] || !maps.EqualFunc(moves, reasons, slices.Equal) {
			return fmt.Errorf("from %v:\n%s", timeline.Start, strings.Join(lines, "\n"))
		}
		return nil
	})
	return lines
}
