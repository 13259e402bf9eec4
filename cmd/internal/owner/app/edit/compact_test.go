package edit_test

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestCreationCompactsOnlyIfEveryNodeAnswers(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		prepare func(*clienttest.Node)
		warning string
	}{
		"all answer":    {func(*clienttest.Node) {}, ""},
		"a silent node": {func(n *clienttest.Node) { n.Join("second", clienttest.Key(7)) }, "node second"},
		"a dead node":   {func(n *clienttest.Node) { n.Dead.Store(n.Join("second", clienttest.Key(7)).Key, true) }, "node second is dead"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			check := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			n := clienttest.NewNode(t)
			n.Join("first", clienttest.NodeKey)
			ctx, heard := clienttest.Listen(t)
			for round := range byte(3) {
				for segment := range byte(8) {
					page, err := stmt.SignBody(clienttest.OwnerKey, stmt.Statement{Kind: stmt.KindOwner, Network: clienttest.Network, Epoch: uint64(round + 1)},
						map[string][]appspec.DocID{"dead": {{segment << 5, round}}})
					check(err)
					_, err = n.State.Submit(ctx, page)
					check(err)
				}
				if round == 0 {
					n.AddInstance("db")
				}
			}
			tc.prepare(n)
			c := n.Dial()
			for _, name := range []string{"one", "two"} {
				au, err := c.LoadAuthor(ctx)
				check(err)
				st := &edit.State{Author: au}
				base, err := edit.LoadBase(ctx, c, st, edit.OnLatest)
				check(err)
				_, _, err = edit.Sign(ctx, c, st, base.NewPlan(edit.Edit{Change: func(s *appspec.Spec) { s.Name = name }}))
				check(err)
			}
			warnings := heard.Texts(progress.TypeWarning)
			isListed := n.State.View().Deleted(stmt.KeyOf(clienttest.OwnerKey), appspec.DocID{}.String())
			if isListed != (tc.warning != "") || len(n.Instances()) != 3 {
				t.Errorf("the oldest deletion is listed: %v; %d instances", isListed, len(n.Instances()))
			}
			if len(warnings) != min(len(tc.warning), 1) || !strings.Contains(strings.Join(warnings, ""), tc.warning) {
				t.Errorf("warnings: %q", warnings)
			}
		})
	}
}
