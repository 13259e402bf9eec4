package move

import (
	"context"
	"crypto/ed25519"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func planTakeover(ctx context.Context, p shiptest.Pair, acceptLoss bool) (*TakeoverPlan, error) {
	return PlanTakeover(ctx, p.Client, TakeoverRequest{Instance: p.Instance(p.Client, p.ID), Replica: client.Ref{Slot: -1}, AcceptLoss: acceptLoss})
}

// inBackground returns a function that waits for a verb.
func inBackground(verb func() (Result, error)) func() (Result, error) {
	var done Result
	ended := make(chan error, 1)
	go func() {
		var err error
		done, err = verb()
		ended <- err
	}()
	return func() (Result, error) {
		err := <-ended
		return done, err
	}
}

func awaitOrder(p shiptest.Pair) appspec.Takeover {
	testwait.Until(p.T, time.Minute, "the order", func() bool { return p.Instances()[0].Takeovers[0].After != 0 })
	return p.Instances()[0].Takeovers[0]
}

func TestTakeoverNeedsAcceptLossUnlessTheCopyWasInStep(t *testing.T) {
	t.Parallel()
	for _, one := range []struct {
		mode    string
		standby crdt.CopyState
		refused bool
	}{{"sync", crdt.CopyInStep, false}, {"strict", crdt.CopyInStep, false}, {"async", crdt.CopyInStep, true}, {"sync", crdt.CopyBehind, true}} {
		p := shiptest.NewPair(t, one.mode, one.standby)
		p.KillHolder()
		ctx, heard := clienttest.Listen(t)
		_, err := planTakeover(ctx, p, false)
		if one.refused != (err != nil) || one.refused && !strings.Contains(err.Error(), "may lose all writes since 2030-01-02T03:04:05Z") {
			t.Errorf("%+v: got %v", one, err)
		}
		plan, err := planTakeover(ctx, p, true)
		must(t, err)
		said := heard.Texts(progress.TypeWarning)
		if plan.To != p.A.Key || !plan.order.AcceptLoss || len(said) == 0 || one.mode != "strict" && !strings.Contains(said[0], "since 2030-01-02T03:04:05Z") {
			t.Errorf("%+v: planned %+v, and said %q", one, plan, said)
		}
		if len(p.Instances()[0].Takeovers) > 0 {
			t.Errorf("%+v: planning signed an order", one)
		}
	}
}

func TestTakeoverIsRefused(t *testing.T) {
	t.Parallel()
	for want, prepare := range map[string]func() shiptest.Pair{
		"has no copies": func() shiptest.Pair { return shiptest.NewPair(t, "off", "") },
		"its node a answers": func() shiptest.Pair {
			p := shiptest.NewPair(t, "sync", crdt.CopyInStep)
			p.Hold(p.A, 2*clienttest.FirstEpoch, crdt.MoveResult{})
			return p
		},
		"no other node has a usable copy": func() shiptest.Pair {
			p := shiptest.NewPair(t, "sync", crdt.CopyCatchingUp)
			part := p.StandbyPart(false)
			part.Whole = false
			p.A.Publish(p.ID, crdt.Claim{CopyOnly: true, Copy: part})
			p.Dead.Store(p.B.Key, true)
			return p
		},
		"needs the owner's own key": func() shiptest.Pair {
			p := shiptest.NewPair(t, "sync", crdt.CopyInStep)
			p.KillHolder()
			cfg := p.Client.Config()
			cfg.ActsFor, cfg.Key = stmt.KeyOf(clienttest.OwnerKey), func() (ed25519.PrivateKey, error) { return clienttest.Key(2), nil }
			var err error
			p.Client, err = client.Dial(t.Context(), cfg)
			must(t, err)
			t.Cleanup(func() { must(t, p.Client.Close()) })
			return p
		},
	} {
		if _, err := planTakeover(t.Context(), prepare(), true); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestTakeoverWithdrawsEachOrderAndRaisesTheEra(t *testing.T) {
	t.Parallel()
	p := shiptest.NewPair(t, "sync", crdt.CopyInStep)
	p.KillHolder()
	for at, end := range []string{"interrupted", "the holder returns", "done"} {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		plan, err := planTakeover(ctx, p, false)
		must(t, err)
		wait := inBackground(func() (Result, error) { return Takeover(ctx, p.Client, plan) })
		era := uint16(at + 1)
		if got := awaitOrder(p); got != (appspec.Takeover{Node: p.A.Key, Era: era, After: clienttest.FirstEpoch}) {
			t.Errorf("%s: the order is %+v", end, got)
		}
		switch end {
		case "interrupted":
			cancel()
		case "the holder returns":
			p.Dead.Clear()
		case "done":
			p.Hold(p.A, uint64(era)<<48|clienttest.FirstEpoch, crdt.MoveResult{})
		}
		done, err := wait()
		if (err == nil) != (end == "done") || (done.To == p.A.Key) != (end == "done") || errors.Is(err, context.Canceled) != (end == "interrupted") {
			t.Errorf("%s: got %+v, %v", end, done, err)
		}
		if got := p.Instances()[0].Takeovers[0]; got.After != 0 || got.Era != era {
			t.Fatalf("%s: the order %+v remains", end, got)
		}
		p.Dead.Store(p.B.Key, true)
	}
}

func TestMoveEndsAsTheNodesReport(t *testing.T) {
	t.Parallel()
	p := shiptest.NewPair(t, "sync", crdt.CopyInStep)
	var last appspec.Move
	for _, failure := range []string{"a has no room", ""} {
		r := Request{Instance: p.Instance(p.Client, p.ID), Replica: client.Ref{Slot: -1}, To: "a", Wait: true}
		wait := inBackground(func() (Result, error) { return Run(t.Context(), p.Client, r) })
		testwait.Until(t, time.Minute, "a new order", func() bool { return p.Instances()[0].Moves[0] != last })
		if last = p.Instances()[0].Moves[0]; last.To != p.A.Key {
			t.Errorf("the order is %+v", last)
		}
		if failure != "" {
			p.Hold(p.B, clienttest.FirstEpoch, crdt.MoveResult{ID: last.ID, Failed: failure})
			if done, err := wait(); err == nil || !strings.Contains(err.Error(), failure) || !done.To.IsZero() {
				t.Errorf("a failed move: got %+v, %v", done, err)
			}
			continue
		}
		p.B.Publish(p.ID, crdt.Claim{CopyOnly: true, Copy: p.StandbyPart(true)})
		p.Hold(p.A, 2*clienttest.FirstEpoch, crdt.MoveResult{ID: last.ID})
		if done, err := wait(); err != nil || done != (Result{From: p.B.Key, To: p.A.Key}) {
			t.Errorf("got %+v, %v", done, err)
		}
	}
}

func TestMoveIsRefused(t *testing.T) {
	t.Parallel()
	copied, plain, orphan := shiptest.NewPair(t, "sync", crdt.CopyInStep), shiptest.NewPair(t, "off", ""), shiptest.NewPair(t, "sync", crdt.CopyInStep)
	orphan.KillHolder()
	for _, one := range []struct {
		p    shiptest.Pair
		slot int
		to   string
		exit int
		want string
	}{
		{plain, -1, "a", api.ExitFailed, "its volumes have no copies"},
		{copied, -1, "nowhere", api.ExitNotFound, "nowhere"},
		{copied, 1, "a", api.ExitNotFound, "has no replica 1"},
		{orphan, -1, "a", api.ExitUnreachable, "does not answer"},
	} {
		_, err := Run(t.Context(), one.p.Client, Request{Instance: one.p.Instance(one.p.Client, one.p.ID), Replica: client.Ref{Slot: one.slot}, To: one.to})
		if client.ExitCode(err) != one.exit || !strings.Contains(err.Error(), one.want) || len(one.p.Instances()[0].Moves) > 0 {
			t.Errorf("got %v, want %q", err, one.want)
		}
	}
}

func TestAMoveSuggestsATakeoverOnlyWithAStandby(t *testing.T) {
	t.Parallel()
	p := shiptest.NewPair(t, "sync", crdt.CopyInStep)
	p.KillHolder()
	for _, hasStandby := range []bool{true, false} {
		if !hasStandby {
			must(t, p.A.State.SetClaims(t.Context(), nil))
		}
		_, err := Run(t.Context(), p.Client, Request{Instance: p.Instance(p.Client, p.ID), Replica: client.Ref{Slot: -1}})
		if _, hints, _ := client.Explain(err); strings.Contains(advice.Join(hints, "\n").String(), "form takeover") != hasStandby {
			t.Errorf("with a standby: %v; the hints are %q", hasStandby, hints)
		}
	}
}

func TestTakeoverSucceedsAfterTheCopiesWereTurnedOff(t *testing.T) {
	t.Parallel()
	p := shiptest.NewPair(t, "sync", crdt.CopyInStep)
	p.KillHolder()
	must(t, edit.Spec(t.Context(), p.Client, p.Instance(p.Client, p.ID), func(s *appspec.Spec) { s.Replicate = appspec.ReplicateOff }))
	plan, err := planTakeover(t.Context(), p, true)
	must(t, err)
	p.B.Publish(p.ID, crdt.Claim{Phase: crdt.ClaimRunning}) // the record of the copies has ended
	p.A.Publish(p.ID, crdt.Claim{Phase: crdt.ClaimRunning, Ready: true, Generation: 2 * clienttest.FirstEpoch})
	if _, known := p.Instance(p.Client, p.ID).ProtectionOf(0); known {
		t.Fatal("the replica still has copies")
	}
	must(t, awaitTakeover(t.Context(), p.Client, plan))
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
