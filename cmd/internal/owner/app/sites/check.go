package sites

import (
	"cmp"
	"context"
	"net"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/owndomain"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/domain"
)

// Check asks the ingress nodes about the caller's domains. instance, only.Host and only.Path each restrict them,
// unless empty. If a domain works at no ingress, or not at each of its addresses, Check returns the findings and an error.
func Check(ctx context.Context, c *client.Client, instance string, only domain.Rule) ([]Finding, error) {
	all, err := List(ctx, c)
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(d Domain) bool {
		return cmp.Or(instance, d.Instance) != d.Instance || cmp.Or(only.Host, d.Host) != d.Host || cmp.Or(only.Path, d.Path) != d.Path
	})
	if len(all) == 0 {
		return nil, usererr.Errorf(api.ExitNotFound, "there is no domain %s", cmp.Or(only.Address(), "to check")).Hint("list your domains: {form domain ls}")
	}
	ShareCertificates(ctx, c)
	step := progress.Start(ctx, owndomain.Kind, "asking the ingress nodes")
	defer step.Done()
	findings, surveys := []Finding{}, map[string]Survey{}
	var failed []string
	for _, d := range all {
		s, ok := surveys[d.Instance]
		if !ok {
			i, err := c.API().Instance(ctx, d.Instance)
			if err == nil {
				s, err = Ask(ctx, c, i)
			}
			if err != nil {
				return nil, err
			}
			surveys[d.Instance] = s
		}
		found, isReady := s.Findings(d.Rule), slices.ContainsFunc(s.Instance.Replicas, func(r api.Replica) bool { return r.Ready })
		for at := range found {
			if !isReady && d.Redirect == "" {
				found[at].Problem = cmp.Or(found[at].Problem, d.Name+" has no ready replica")
			}
		}
		s.visit(ctx, (&net.Dialer{Timeout: dialTimeout}).DialContext, found)
		switch best, ok := Best(found); {
		case !ok || best.Problem != "":
			failed = append(failed, d.Address())
			if !ok || len(best.Records) > 0 {
				s.Advise(ctx, d.Rule)
			}
		case s.warnOfBadAddresses(ctx, found):
			failed = append(failed, d.Address())
		default:
			s.adviseSecondIngress(ctx, found)
		}
		findings = append(findings, found...)
	}
	if len(failed) > 0 {
		return findings, usererr.Errorf(api.ExitFailed, "not working yet: %s", strings.Join(failed, ", ")).
			Hint("mend what the warnings and the column RESULT name, and check again; a changed DNS record can take some minutes to arrive")
	}
	return findings, nil
}
