package client

import (
	"context"
	"crypto/ed25519"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/internal/text/progress"
)

const firstEpoch = 1 << 16

var lastInStep = time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)

// pair is a replica on the node b, with one standby: the node a, which the client is connected to.
type pair struct {
	*node
	c    *Client
	id   string
	a, b member
}

func newPair(t *testing.T, mode string, standby crdt.CopyState) pair {
	t.Helper()
	n := newNode(t)
	p := pair{node: n, a: n.join("a", nodeKey, false), b: n.join("b", testKey(10), false), c: n.dial()}
	p.id = shipNow(t, p.c, ShipRequest{Pack: putDatabase(t, p.c, "db", mode)})
	if mode == "off" {
		p.b.publish(p.id, crdt.Claim{Phase: crdt.ClaimRunning, Ready: true})
		return p
	}
	peer := crdt.CopyPeer{Node: p.a.key, State: standby, Roles: crdt.WantedStandby}
	if standby == crdt.CopyInStep {
		peer.Roles |= crdt.ListedStandby
	}
	p.hold(p.b, firstEpoch, crdt.MoveResult{}, peer)
	p.a.publish(p.id, crdt.Claim{CopyOnly: true, Copy: p.standbyPart(standby == crdt.CopyInStep)})
	return p
}

func (p pair) standbyPart(listed bool) *crdt.Copy {
	return &crdt.Copy{Origin: 7, Epoch: firstEpoch, Holder: p.b.key, HasCopy: true, Whole: true, Listed: listed, InStepAt: lastInStep.Unix()}
}

func (p pair) hold(m member, epoch uint64, move crdt.MoveResult, peers ...crdt.CopyPeer) {
	m.publish(p.id, crdt.Claim{Phase: crdt.ClaimRunning, Ready: true, Generation: epoch, Move: move, Copy: &crdt.Copy{
		Origin: 7, Epoch: epoch, Holder: m.key, Generation: epoch, Holds: true, HasCopy: true, Whole: true, Listed: true, Peers: peers,
	}})
}

// killHolder lets the standby find that it needs the owner.
func (p pair) killHolder() {
	p.dead.Store(p.b.key, true)
	part := p.standbyPart(true)
	part.Waits, part.Missing, part.NeedsOwner = "too few voters answer", []stmt.Key{p.b.key}, true
	p.a.publish(p.id, crdt.Claim{CopyOnly: true, Copy: part})
}

func (p pair) planTakeover(ctx context.Context, acceptLoss bool) (*TakeoverPlan, error) {
	return p.c.PlanTakeover(ctx, TakeoverRequest{Instance: p.instance(p.c, p.id), Replica: Ref{Slot: -1}, AcceptLoss: acceptLoss})
}

// inBackground returns a function that waits for a verb.
func inBackground(verb func() (Moved, error)) func() (Moved, error) {
	var done Moved
	ended := make(chan error, 1)
	go func() {
		var err error
		done, err = verb()
		ended <- err
	}()
	return func() (Moved, error) {
		err := <-ended
		return done, err
	}
}

func (p pair) awaitOrder() crdt.Takeover {
	testwait.Until(p.t, time.Minute, "the order", func() bool { return p.instances()[0].Takeovers[0].After != 0 })
	return p.instances()[0].Takeovers[0]
}

func TestTakeoverNeedsAcceptLossUnlessTheCopyWasInStep(t *testing.T) {
	t.Parallel()
	for _, one := range []struct {
		mode    string
		standby crdt.CopyState
		refused bool
	}{{"sync", crdt.CopyInStep, false}, {"strict", crdt.CopyInStep, false}, {"async", crdt.CopyInStep, true}, {"sync", crdt.CopyBehind, true}} {
		p := newPair(t, one.mode, one.standby)
		p.killHolder()
		ctx, heard := listen(t)
		_, err := p.planTakeover(ctx, false)
		if one.refused != (err != nil) || one.refused && !strings.Contains(err.Error(), "may lose all writes since 2030-01-02T03:04:05Z") {
			t.Errorf("%+v: got %v", one, err)
		}
		plan, err := p.planTakeover(ctx, true)
		must(t, err)
		said := heard.texts(progress.TypeWarning)
		if plan.To != p.a.key || !plan.order.AcceptLoss || len(said) == 0 || one.mode != "strict" && !strings.Contains(said[0], "since 2030-01-02T03:04:05Z") {
			t.Errorf("%+v: planned %+v, and said %q", one, plan, said)
		}
		if len(p.instances()[0].Takeovers) > 0 {
			t.Errorf("%+v: planning signed an order", one)
		}
	}
}

func TestTakeoverIsRefused(t *testing.T) {
	t.Parallel()
	for want, prepare := range map[string]func() pair{
		"has no copies": func() pair { return newPair(t, "off", "") },
		"its node a answers": func() pair {
			p := newPair(t, "sync", crdt.CopyInStep)
			p.hold(p.a, 2*firstEpoch, crdt.MoveResult{})
			return p
		},
		"no other node has a usable copy": func() pair {
			p := newPair(t, "sync", crdt.CopyCatchingUp)
			part := p.standbyPart(false)
			part.Whole = false
			p.a.publish(p.id, crdt.Claim{CopyOnly: true, Copy: part})
			p.dead.Store(p.b.key, true)
			return p
		},
		"needs the owner's own key": func() pair {
			p := newPair(t, "sync", crdt.CopyInStep)
			p.killHolder()
			cfg := p.c.cfg
			cfg.ActsFor, cfg.Key = stmt.KeyOf(ownerKey), func() (ed25519.PrivateKey, error) { return testKey(2), nil }
			var err error
			p.c, err = Dial(t.Context(), cfg)
			must(t, err)
			t.Cleanup(func() { must(t, p.c.Close()) })
			return p
		},
	} {
		if _, err := prepare().planTakeover(t.Context(), true); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestTakeoverWithdrawsEachOrderAndRaisesTheEra(t *testing.T) {
	t.Parallel()
	p := newPair(t, "sync", crdt.CopyInStep)
	p.killHolder()
	for at, end := range []string{"interrupted", "the holder returns", "done"} {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		plan, err := p.planTakeover(ctx, false)
		must(t, err)
		wait := inBackground(func() (Moved, error) { return p.c.Takeover(ctx, plan) })
		era := uint16(at + 1)
		if got := p.awaitOrder(); got != (crdt.Takeover{Node: p.a.key, Era: era, After: firstEpoch}) {
			t.Errorf("%s: the order is %+v", end, got)
		}
		switch end {
		case "interrupted":
			cancel()
		case "the holder returns":
			p.dead.Clear()
		case "done":
			p.hold(p.a, uint64(era)<<48|firstEpoch, crdt.MoveResult{})
		}
		done, err := wait()
		if (err == nil) != (end == "done") || (done.To == p.a.key) != (end == "done") || errors.Is(err, context.Canceled) != (end == "interrupted") {
			t.Errorf("%s: got %+v, %v", end, done, err)
		}
		if got := p.instances()[0].Takeovers[0]; got.After != 0 || got.Era != era {
			t.Fatalf("%s: the order %+v remains", end, got)
		}
		p.dead.Store(p.b.key, true)
	}
}

func TestMoveEndsAsTheNodesReport(t *testing.T) {
	t.Parallel()
	p := newPair(t, "sync", crdt.CopyInStep)
	var last crdt.Move
	for _, failure := range []string{"a has no room", ""} {
		r := MoveRequest{Instance: p.instance(p.c, p.id), Replica: Ref{Slot: -1}, To: "a", Wait: true}
		wait := inBackground(func() (Moved, error) { return p.c.Move(t.Context(), r) })
		testwait.Until(t, time.Minute, "a new order", func() bool { return p.instances()[0].Moves[0] != last })
		if last = p.instances()[0].Moves[0]; last.To != p.a.key {
			t.Errorf("the order is %+v", last)
		}
		if failure != "" {
			p.hold(p.b, firstEpoch, crdt.MoveResult{ID: last.ID, Failed: failure})
			if done, err := wait(); err == nil || !strings.Contains(err.Error(), failure) || !done.To.IsZero() {
				t.Errorf("a failed move: got %+v, %v", done, err)
			}
			continue
		}
		p.b.publish(p.id, crdt.Claim{CopyOnly: true, Copy: p.standbyPart(true)})
		p.hold(p.a, 2*firstEpoch, crdt.MoveResult{ID: last.ID})
		if done, err := wait(); err != nil || done != (Moved{From: p.b.key, To: p.a.key}) {
			t.Errorf("got %+v, %v", done, err)
		}
	}
}

func TestMoveIsRefused(t *testing.T) {
	t.Parallel()
	copied, plain, orphan := newPair(t, "sync", crdt.CopyInStep), newPair(t, "off", ""), newPair(t, "sync", crdt.CopyInStep)
	copied.join("old", testKey(11), true)
	orphan.killHolder()
	for _, one := range []struct {
		p    pair
		slot int
		to   string
		exit int
		want string
	}{
		{plain, -1, "a", api.ExitFailed, "its volumes have no copies"},
		{copied, -1, "old", api.ExitFailed, "older formd"},
		{copied, -1, "nowhere", api.ExitNotFound, "nowhere"},
		{copied, 1, "a", api.ExitNotFound, "has no replica 1"},
		{orphan, -1, "a", api.ExitUnreachable, "does not answer"},
	} {
		_, err := one.p.c.Move(t.Context(), MoveRequest{Instance: one.p.instance(one.p.c, one.p.id), Replica: Ref{Slot: one.slot}, To: one.to})
		if ExitCode(err) != one.exit || !strings.Contains(err.Error(), one.want) || len(one.p.instances()[0].Moves) > 0 {
			t.Errorf("got %v, want %q", err, one.want)
		}
	}
}

func TestTheAPIShowsCopies(t *testing.T) {
	t.Parallel()
	p := newPair(t, "sync", crdt.CopyInStep)
	r := p.instance(p.c, p.id).Replicas[0]
	if len(r.Copies) != 1 || r.Copies[0].Node != p.a.key || r.Copies[0].State != "in-step" || r.Copies[0].InStepAt == nil || r.Loss != "nothing" {
		t.Errorf("the replica is %+v", r)
	}
	nodes, err := p.c.API().Nodes(t.Context())
	must(t, err)
	for _, n := range nodes {
		if (n.Copies == 1) != (n.Name == "a") {
			t.Errorf("%s keeps %d copies", n.Name, n.Copies)
		}
	}
	left, err := replicasOn(t.Context(), p.c, p.b.key, false)
	if err != nil || len(left) != 1 || whyNotMoved(left, nodes, p.b.key) != "" {
		t.Errorf("a drain would leave %+v, %v", left, err)
	}
}

func TestAMoveSuggestsATakeoverOnlyWithAStandby(t *testing.T) {
	t.Parallel()
	p := newPair(t, "sync", crdt.CopyInStep)
	p.killHolder()
	for _, hasStandby := range []bool{true, false} {
		if !hasStandby {
			must(t, p.a.state.SetClaims(t.Context(), nil))
		}
		_, err := p.c.Move(t.Context(), MoveRequest{Instance: p.instance(p.c, p.id), Replica: Ref{Slot: -1}})
		if _, hints, _ := Explain(err); strings.Contains(strings.Join(hints, "\n"), "form manage takeover") != hasStandby {
			t.Errorf("with a standby: %v; the hints are %q", hasStandby, hints)
		}
	}
}

func TestTakeoverSucceedsAfterTheCopiesWereTurnedOff(t *testing.T) {
	t.Parallel()
	p := newPair(t, "sync", crdt.CopyInStep)
	p.killHolder()
	must(t, p.c.Change(t.Context(), p.instance(p.c, p.id), func(s *crdt.Spec) { s.Replicate = crdt.ReplicateOff }))
	plan, err := p.planTakeover(t.Context(), true)
	must(t, err)
	p.b.publish(p.id, crdt.Claim{Phase: crdt.ClaimRunning}) // the record of the copies has ended
	p.a.publish(p.id, crdt.Claim{Phase: crdt.ClaimRunning, Ready: true, Generation: 2 * firstEpoch})
	if _, known := p.instance(p.c, p.id).ProtectionOf(0); known {
		t.Fatal("the replica still has copies")
	}
	must(t, p.c.awaitTakeover(t.Context(), plan))
}
