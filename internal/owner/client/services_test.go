package client

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/names"
)

func TestAShipCannotTakeTheNameOfAServiceInASharedVM(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c := n.dial()
	must(t, c.Change(t.Context(), n.addInstance("shop-side"), func(s *crdt.Spec) {
		s.Env = map[string]string{names.ServicesVariable: names.FormatServices("side", []string{"side", "web"})}
	}))
	pack := putPack(t, c, "other files")
	for _, name := range []string{"shop-web", "shop-side"} {
		if _, err := c.PlanShip(t.Context(), ShipRequest{Name: name, Pack: pack}); err == nil || !strings.Contains(err.Error(), "shares its VM") {
			t.Errorf("%s: got %v", name, err)
		}
	}
	_, err := c.PlanShip(t.Context(), ShipRequest{Name: "shop-api", Pack: pack})
	must(t, err)
}
