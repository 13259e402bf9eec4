package sites

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/owner/client/clienttest"
	"github.com/formthefog/formation/internal/owner/edit"
	"github.com/formthefog/formation/internal/owner/owndomain"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/domain"
	"github.com/formthefog/formation/internal/protocol/sitepass"
	"github.com/formthefog/formation/internal/text/progress"
)

func TestMovingADomainAwayFromAPasswordWarns(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c := n.Dial()
	site := func(name string, labels map[string]string) api.Instance {
		i := n.AddInstance(name)
		if err := edit.Spec(t.Context(), c, i, func(s *crdt.Spec) { s.Expose, s.Labels = []string{"80/tcp public"}, labels }); err != nil {
			t.Fatal(err)
		}
		return i
	}
	closed, open, other := site("closed", map[string]string{sitepass.Label: sitepass.Checked}), site("open", nil), site("other", nil)
	for _, step := range []struct {
		to   api.Instance
		want string
	}{
		{closed, ""},
		{open, "shop.test now leads to open, which has no password\nhint: to set one: form site password set open"},
		{other, ""},
	} {
		ctx, heard := clienttest.Listen(t)
		err := Change(ctx, c, step.to, owndomain.Edit{Set: []domain.Rule{shop}}, true)
		if got := strings.Join(heard.Texts(progress.TypeWarning), "\n"); err != nil || got != step.want {
			t.Errorf("to %s: %v, with the warnings %q", step.to.Name, err, got)
		}
	}
}
