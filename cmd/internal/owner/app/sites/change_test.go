package sites

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/owndomain"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/domain"
)

func TestMovingADomainAwayFromAPasswordIsRefused(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c := n.Dial()
	site := func(name string, labels map[string]string) api.Instance {
		i := n.AddInstance(name)
		if err := edit.Spec(t.Context(), c, i, func(s *appspec.Spec) { s.Expose, s.Labels = []string{"80/tcp public"}, labels }); err != nil {
			t.Fatal(err)
		}
		return i
	}
	closed, open, other := site("closed", map[string]string{sitepass.Label: sitepass.Checked}), site("open", nil), site("other", nil)
	for _, step := range []struct {
		to   api.Instance
		want string
	}{
		{open, ""},
		{other, ""},
		{closed, ""},
		{open, "shop.test is behind the password of closed, and open has none; nothing was changed"},
		{site("locked", map[string]string{sitepass.Label: sitepass.Checked}), ""},
	} {
		err := Change(t.Context(), c, step.to, owndomain.Edit{Set: []domain.Rule{shop}}, true)
		if (err == nil) != (step.want == "") || err != nil && !strings.Contains(err.Error(), step.want) {
			t.Errorf("to %s: %v", step.to.Name, err)
		}
		holder := step.to
		if err != nil {
			holder = closed
		}
		if list, err := List(t.Context(), c); err != nil || len(list) != 1 || list[0].Instance != holder.ID {
			t.Errorf("after the move to %s: %+v, %v", step.to.Name, list, err)
		}
	}
}
