package client

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
)

func TestTheEndOfItsIDWithdrawsTheVouchForANodeThatHasLeft(t *testing.T) {
	t.Parallel()
	c := newNode(t).dial()
	for seed, prefix := range []string{"", "…"} {
		gone := stmt.KeyOf(testKey(byte(20 + seed)))
		raw, err := crdt.SignVouch(ownerKey, testNet, crdt.Vouch{Node: gone, CPUs: 1, Memory: 1 << 30, Seq: 1})
		must(t, err)
		_, err = c.API().Submit(t.Context(), [][]byte{raw})
		must(t, err)
		undo := VouchRequest{Node: prefix + gone.String()[len(gone.String())-8:], Undo: true}
		_, err = c.Vouch(t.Context(), undo)
		must(t, err)
		left, err := c.VouchesBy(t.Context(), stmt.KeyOf(ownerKey))
		must(t, err)
		if v, _ := left.For(gone); !v.Withdrawn {
			t.Errorf("after %+v, the vouch is %+v", undo, v)
		}
		if _, err := c.Vouch(t.Context(), undo); ExitCode(err) != api.ExitNotFound {
			t.Errorf("a second withdrawal: %v", err)
		}
	}
}

func TestThePlanOfAWithdrawalNamesTheInstancesThatLoseTheNode(t *testing.T) {
	for name, tt := range map[string]struct {
		mode, node    string
		friendVouches bool
		want          string
	}{
		"the only data":  {"off", "b", false, "b will stop its replicas of APP; no other node has their data"},
		"a holder":       {"sync", "b", false, "b will stop its replicas of APP; they stay down unless"},
		"a standby":      {"sync", "a", false, "a will no longer keep copies of APP"},
		"an unused node": {"off", "a", false, ""},
		"a second vouch": {"off", "b", true, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p, me, friend := newPair(t, tt.mode, crdt.CopyInStep), stmt.KeyOf(ownerKey), testKey(7)
			for _, node := range []string{"a", "b"} {
				_, err := p.c.Vouch(t.Context(), VouchRequest{Node: node})
				must(t, err)
			}
			i := p.instance(p.c, p.id)
			must(t, p.c.Change(t.Context(), i, func(s *crdt.Spec) { s.Operators = []stmt.Key{me, stmt.KeyOf(friend)} }))
			if tt.friendVouches {
				raw, err := crdt.SignVouch(friend, testNet, crdt.Vouch{Node: p.b.key, CPUs: 1, Memory: 1 << 30, Seq: 1})
				must(t, err)
				_, err = p.state.Submit(t.Context(), raw)
				must(t, err)
			}
			ctx, heard := listen(t)
			plan, err := p.c.PlanWithdrawal(ctx, tt.node)
			must(t, err)
			got := strings.Join(heard.texts(progress.TypeWarning), "\n")
			if plan.IsHarmless() != (tt.want == "") || !strings.Contains(got, strings.ReplaceAll(tt.want, "APP", i.Name)) {
				t.Errorf("got %+v and the warnings %q", plan, got)
			}
			if v, _ := p.state.View().VouchesBy(me).For(plan.Node); v.Withdrawn {
				t.Error("the plan has withdrawn the vouch")
			}
		})
	}
}
