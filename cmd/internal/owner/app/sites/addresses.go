package sites

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/owndomain"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/lists"
)

// Browsers try the next address of a name if one does not answer. So a site survives an ingress if its name has the
// addresses of several, and each of them must work.

// enoughIngresses is how many ingress nodes the advice names. Each orders its own certificate, and Let's Encrypt issues
// five a week for one name.
const enoughIngresses = 3

// chooseIngresses returns the findings of the ingress nodes that a name should lead to, the best first. An ingress reads
// the site's traffic, so the others are as trusted as the best one.
func (s Survey) chooseIngresses(findings []Finding) []Finding {
	best, ok := Best(findings)
	if !ok {
		return nil
	}
	isTrusted := func(f Finding) bool { return s.ingressOf(f).isOwn || !s.ingressOf(best).isOwn && !s.isAmongStrangers }
	others := lists.Filter(findings, func(f Finding) bool {
		return f.Node != best.Node && (f.State == api.SiteServed || f.State == api.SiteUnproven) && isTrusted(f) && s.isPublic(f) == s.isPublic(best) &&
			f.URL == best.URL && !slices.Equal(s.ingressOf(f).Addresses, s.ingressOf(best).Addresses)
	})
	slices.SortStableFunc(others, func(a, b Finding) int { return lists.CompareBools(b.LeadsHere, a.LeadsHere) })
	return append([]Finding{best}, others[:min(len(others), enoughIngresses-1)]...)
}

func (s Survey) isPublic(f Finding) bool {
	return slices.ContainsFunc(s.ingressOf(f).Addresses, func(word string) bool {
		a, err := netip.ParseAddr(word)
		return err == nil && a.IsGlobalUnicast() && !a.IsPrivate()
	})
}

// isProxied reports whether a name reaches a public ingress, but at none of that node's addresses.
func (s Survey) isProxied(f Finding) bool {
	isDirect := func(a netip.Addr) bool { return slices.Contains(s.ingressOf(f).Addresses, a.String()) }
	return len(f.OwnAddresses) > 0 && s.isPublic(f) && !slices.ContainsFunc(f.OwnAddresses, isDirect)
}

func (s Survey) ingressOf(f Finding) Ingress {
	g, _ := lists.Find(s.Ingresses, func(g Ingress) bool { return g.Node == f.Node })
	return g
}

// formatRecords returns the missing records of some findings, each on a line of its own.
func formatRecords(findings []Finding) string {
	var records []Record
	for _, f := range findings {
		records = append(records, f.Records...)
	}
	slices.SortStableFunc(records, func(a, b Record) int { return strings.Compare(a.Type, b.Type) })
	return lists.Join(lists.Unique(records), "", func(r Record) string { return "\n  " + r.String() })
}

// warnOfBadAddresses names each address record of a name that leads to no ingress at which the name works, and reports
// whether there is one. It cannot judge a name behind a CDN.
func (s Survey) warnOfBadAddresses(ctx context.Context, findings []Finding) (found bool) {
	var all, owned []netip.Addr
	for _, f := range findings {
		if f.LeadsHere && f.Problem != "" {
			found = true
			progress.Warn(ctx, owndomain.Kind, "%s also leads to the ingress %s, where it does not work: %s", f.Host, f.NodeName, f.Problem)
		}
		all, owned = append(all, f.Addresses...), append(owned, f.OwnAddresses...)
	}
	if len(owned) == 0 || slices.ContainsFunc(findings, func(f Finding) bool { return f.LeadsHere && len(f.Addresses) == 0 }) {
		return found
	}
	for _, a := range lists.Unique(all) {
		if !slices.Contains(owned, a) {
			found = true
			progress.Warn(ctx, owndomain.Kind, "the record %s leads to no ingress that answers, so some visitors wait or fail\n"+
				"hint: start the node at that address, or delete the record",
				addressRecord(findings[0].Host, a))
		}
	}
	return found
}

// adviseSecondIngress tells how a name that works can survive the death of its only ingress.
func (s Survey) adviseSecondIngress(ctx context.Context, findings []Finding) {
	leading := lists.Filter(findings, func(f Finding) bool { return f.LeadsHere })
	if len(leading) != 1 {
		return
	}
	f := leading[0]
	if s.isProxied(f) { // the others do not trust the proxy, so they would get no certificate
		progress.Note(ctx, owndomain.Kind, "%s depends on the ingress %s\n"+
			"hint: to survive its death, give another ingress the same ingress-trusted-proxy, and add it to the proxy", f.Host, f.NodeName)
	} else if records := formatRecords(s.chooseIngresses(findings)); records != "" {
		progress.Note(ctx, owndomain.Kind, "%s depends on the ingress %s; to survive its death, add to DNS:%s", f.Host, f.NodeName, records)
	} else {
		progress.Note(ctx, owndomain.Kind, "%s depends on the ingress %s\nhint: to survive its death, add another: {form node add USER@HOST --ingress}",
			f.Host, f.NodeName)
	}
}

func addressRecord(host string, a netip.Addr) Record {
	if a.Is4() {
		return Record{host, "A", a.String()}
	}
	return Record{host, "AAAA", a.WithZone("").String()}
}
