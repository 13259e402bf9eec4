package client

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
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
