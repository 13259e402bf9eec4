package client

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owndomain"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/cmd/internal/sitepass"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/domain"
)

func TestOnlyAnAcceptedEditOfDomainsWarns(t *testing.T) {
	t.Parallel()
	c := newNode(t).dial()
	spec := crdt.Spec{
		Name: "web", Expose: []string{"80/tcp public", "7001/tcp public"}, Labels: map[string]string{sitepass.Label: "on"},
		Domains: []string{"a.test redirect=b.test"},
	}
	for _, edit := range []struct {
		rule, warning string
		isRefused     bool
	}{
		{"b.test redirect=a.test", "", true},
		{"b.test port=80", "", false},
		{"b.test port=9000", "", false},
		{"b.test port=7001", "public port 7001 of web", false},
	} {
		ctx, h := listen(t)
		_, err := c.PlanDomains(ctx, owndomain.Edit{Set: domain.Rules([]string{edit.rule})}, spec, nil)
		said := strings.Join(h.texts(progress.TypeWarning), "\n")
		if (err != nil) != edit.isRefused || (said == "") != (edit.warning == "") || !strings.Contains(said, edit.warning) {
			t.Errorf("%s: got %v, and the warnings %q", edit.rule, err, said)
		}
	}
}
