package ship_test

import (
	"errors"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
)

func TestPlanRefusesANewReleaseBesideAnOlderNode(t *testing.T) {
	r := shiptest.NewReleases(t)
	r.IsPrivate.Store(true)
	r.Join("berlin", clienttest.Key(7)).Downgrade()
	if p := shiptest.Plan(t, r.Client, ship.Request{Name: "web", Pack: clienttest.PutPack(t, r.Client, "one")}); p.ChangesSpec() {
		t.Errorf("an unchanged ship turns\n%+v into\n%+v", p.Before, p.After)
	}
	for _, name := range []string{"web", "new"} {
		_, err := ship.NewPlan(t.Context(), r.Client, ship.Request{Name: name, Pack: clienttest.PutPack(t, r.Client, "two")})
		if !errors.Is(err, client.ErrOutdated) {
			t.Errorf("the plan for %s gives %v", name, err)
		}
	}
}
