package client

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/names"
)

func TestANewInstanceCannotTakeTheNameOfAServiceInASharedVM(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c := n.dial()
	must(t, c.Change(t.Context(), n.addInstance("shop-side"), func(s *crdt.Spec) {
		s.Env = map[string]string{names.ServicesVariable: names.FormatServices("side", []string{"side", "web"})}
	}))
	pack := putPack(t, c, "other files")
	if _, err := c.PlanShip(t.Context(), ShipRequest{Name: "shop-web", Pack: pack}); err == nil || !strings.Contains(err.Error(), "runs in the VM of shop-side") {
		t.Errorf("got %v", err)
	}
	_, err := c.PlanShip(t.Context(), ShipRequest{Name: "shop-api", Pack: pack})
	must(t, err)
}
