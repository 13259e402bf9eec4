package admin

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestTheEndOfItsIDWithdrawsTheVouchForANodeThatHasLeft(t *testing.T) {
	t.Parallel()
	c := clienttest.NewNode(t).Dial()
	for seed, prefix := range []string{"", "…"} {
		gone := stmt.KeyOf(clienttest.Key(byte(20 + seed)))
		raw, err := crdt.SignVouch(clienttest.OwnerKey, clienttest.Network, appspec.Vouch{Node: gone, CPUs: 1, Memory: 1 << 30, Seq: 1})
		must(t, err)
		_, err = c.API().Submit(t.Context(), [][]byte{raw})
		must(t, err)
		undo := VouchRequest{Node: prefix + gone.String()[len(gone.String())-8:], Undo: true}
		_, err = Vouch(t.Context(), c, undo)
		must(t, err)
		left, err := hosting.VouchesBy(t.Context(), c, stmt.KeyOf(clienttest.OwnerKey))
		must(t, err)
		if v, _ := left.For(gone); !v.Withdrawn {
			t.Errorf("after %+v, the vouch is %+v", undo, v)
		}
		if _, err := Vouch(t.Context(), c, undo); client.ExitCode(err) != api.ExitNotFound {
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
			p, me, friend := shiptest.NewPair(t, tt.mode, crdt.CopyInStep), stmt.KeyOf(clienttest.OwnerKey), clienttest.Key(7)
			for _, node := range []string{"a", "b"} {
				_, err := Vouch(t.Context(), p.Client, VouchRequest{Node: node})
				must(t, err)
			}
			i := p.Instance(p.Client, p.ID)
			must(t, edit.Spec(t.Context(), p.Client, i, func(s *appspec.Spec) { s.Operators = []stmt.Key{me, stmt.KeyOf(friend)} }))
			if tt.friendVouches {
				raw, err := crdt.SignVouch(friend, clienttest.Network, appspec.Vouch{Node: p.B.Key, CPUs: 1, Memory: 1 << 30, Seq: 1})
				must(t, err)
				_, err = p.State.Submit(t.Context(), raw)
				must(t, err)
			}
			ctx, heard := clienttest.Listen(t)
			plan, err := PlanWithdrawal(ctx, p.Client, tt.node)
			must(t, err)
			got := strings.Join(heard.Texts(progress.TypeWarning), "\n")
			if plan.IsHarmless() != (tt.want == "") || !strings.Contains(got, strings.ReplaceAll(tt.want, "APP", i.Name)) {
				t.Errorf("got %+v and the warnings %q", plan, got)
			}
			if v, _ := p.State.View().VouchesBy(me).For(plan.Node); v.Withdrawn {
				t.Error("the plan has withdrawn the vouch")
			}
		})
	}
}
