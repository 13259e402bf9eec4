package status_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/app/status"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

func TestOnlyAnAppWithDataHearsOfItsCopies(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		standbys   []crdt.CopyState
		says, hint string
	}{
		"one node":             {nil, "the death of a would lose all its data", "form node add USER@HOST"},
		"a standby catches up": {[]crdt.CopyState{crdt.CopyCatchingUp}, "0 of 2 standbys in step", "form inspect web"},
		"two nodes":            {[]crdt.CopyState{crdt.CopyInStep}, "a takeover would need the owner", ""},
		"three nodes":          {[]crdt.CopyState{crdt.CopyInStep, crdt.CopyInStep}, "a standby would take over by itself", ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := clienttest.NewNode(t)
			n.StatusWord.Store(api.StatusSuccess)
			holder, c := n.Join("a", clienttest.NodeKey), n.Dial()
			id := shiptest.Apply(t, c, ship.Request{Pack: clienttest.PutPack(t, c, "files")})
			read := func() []string {
				return lists.Map(status.Remarks(n.Instance(c, id), stmt.Key.Short), func(r status.Remark) string { return r.Message().String() })
			}
			if got := read(); len(got) > 0 {
				t.Errorf("before its first start: %q", got)
			}
			part := crdt.Copy{Origin: 7, Epoch: clienttest.FirstEpoch, Holder: holder.Key, HasCopy: true, Whole: true, Listed: true}
			own := part
			own.Holds, own.Generation = true, clienttest.FirstEpoch
			for at, state := range tt.standbys {
				standby, roles := n.Join(fmt.Sprint("b", at), clienttest.Key(byte(10+at))), crdt.WantedStandby
				if state == crdt.CopyInStep {
					roles |= crdt.ListedStandby | crdt.ListedVoter
					standby.Publish(id, crdt.Claim{CopyOnly: true, Copy: &part})
				}
				own.Peers = append(own.Peers, crdt.CopyPeer{Node: standby.Key, State: state, Roles: roles})
			}
			slices.SortFunc(own.Peers, func(a, b crdt.CopyPeer) int { return a.Node.Compare(b.Node) })
			claim := crdt.Claim{Phase: crdt.ClaimRunning, Ready: true, Generation: clienttest.FirstEpoch, Copy: &own}
			for _, claim.Written = range []codes.Written{codes.WrittenNothing, codes.WrittenAtStartUp} {
				holder.Publish(id, claim)
				if got := read(); len(got) > 0 {
					t.Errorf("with the files %q: %q", claim.Written, got)
				}
			}
			claim.Written = codes.WrittenData
			holder.Publish(id, claim)
			got := read()
			if text, hint, _ := strings.Cut(strings.Join(got, ""), "\nhint: "); len(got) != 1 || !strings.Contains(text, tt.says) || !strings.Contains(hint, tt.hint) || (hint == "") != (tt.hint == "") {
				t.Errorf("with data: %q, want %q and the hint %q", got, tt.says, tt.hint)
			}
		})
	}
}
