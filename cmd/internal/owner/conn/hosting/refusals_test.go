package hosting

import (
	"slices"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

func TestRefusedAppNamesTheOperatorAndTheWaysOut(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, shop, berlin := n.Dial(), n.AddInstance("shop"), stmt.KeyOf(clienttest.NodeKey)
	terms := nodelabel.Terms{Contact: "abuse@example.org", Refusals: []nodelabel.Refusal{{Owner: shop.Owner}}}
	must(t, n.State.SetNode(t.Context(), crdt.Node{Name: "berlin", Labels: terms.Labels()}))
	const contact, move = "to reach the operator of berlin: abuse@example.org", "to run it on other nodes: form update shop --on NODE"
	for _, tt := range []struct {
		name     string
		code     codes.Code
		replicas []api.Replica
		hosts    []stmt.Key
		want     []string
	}{
		{"another failure", codes.NoNode, nil, nil, nil},
		{"no node has its data", codes.Refused, nil, nil, []string{contact, move}},
		{"the node is not a host", codes.Refused, nil, []stmt.Key{shop.Owner}, []string{move}},
		{"the node keeps its data", codes.Refused, []api.Replica{{Node: berlin, Phase: "stopped", Code: codes.Refused}}, nil,
			[]string{contact, move + " --replicate sync", "to save its data: form backups create shop"}},
	} {
		shop.Code, shop.Replicas, shop.Spec.Operators = tt.code, tt.replicas, tt.hosts
		if got, err := RefusalHints(t.Context(), c, shop); err != nil || !slices.Equal(advice.RenderAll(got, nil), tt.want) {
			t.Errorf("%s: %q (%v), want %q", tt.name, got, err, tt.want)
		}
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
