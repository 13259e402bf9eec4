package sites

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/owndomain"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/sitecert"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	maxIngresses = 8 // that are asked; any node can declare itself an ingress
	askTimeout   = 12 * time.Second
	askPause     = 200 * time.Millisecond // until an ingress has the newest spec
)

// Ingress is one ingress node's answer about an instance.
type Ingress struct {
	Node stmt.Key
	Name string
	api.Sites
	Err error // it does not answer

	isOwn bool // the instance's owner is its operator
}

// Survey is what the ingress nodes say about an instance.
type Survey struct {
	Instance  api.Instance
	Ingresses []Ingress // the owner's own come first

	isAmongStrangers bool
}

// Ask asks the live ingress nodes that would serve an instance. It prefers the owner's own.
func Ask(ctx context.Context, c *client.Client, i api.Instance) (Survey, error) {
	s, spec := Survey{Instance: i}, &appspec.Spec{ID: i.ID, Owner: i.Owner}
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return s, err
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return s, err
	}
	s.isAmongStrangers = self.Network.Public || self.Network.Open
	var sealed uint64
	if len(i.OwnCertificates) > 0 {
		raws, err := c.API().SealedStatements(ctx, i.Owner)
		if err != nil {
			return s, err
		}
		sealed = sitecert.CountChanges(client.ViewOf(self.Network.NetworkID(), stmt.Key{}, raws), i.Owner)
	}
	var own, others []api.Node
	for _, n := range nodes {
		switch _, isIngress := n.Labels[nodelabel.Ingress]; {
		case !isIngress || n.Live == "dead" || !nodelabel.ServesSite(n.Labels, spec):
		case slices.Contains(n.Operators, i.Owner) || nodelabel.IsOperatorIn(n.Labels, i.Owner):
			own = append(own, n)
		default:
			others = append(others, n)
		}
	}
	nodes = append(own, others...)
	s.Ingresses = make([]Ingress, min(len(nodes), maxIngresses))
	var asking sync.WaitGroup
	for at := range s.Ingresses {
		g := &s.Ingresses[at]
		g.isOwn = at < len(own)
		g.Node, g.Name = nodes[at].Key, c.NodeName(ctx, nodes[at].Key)
		asking.Go(func() { g.Sites, g.Err = askIngress(ctx, c, g.Node, i, sealed) })
	}
	asking.Wait()
	return s, nil
}

func askIngress(ctx context.Context, c *client.Client, node stmt.Key, i api.Instance, sealed uint64) (api.Sites, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	peer, err := c.APIOf(ctx, node)
	if err != nil {
		return api.Sites{}, fmt.Errorf("it does not answer: %w", err)
	}
	for {
		answer, err := peer.Sites(ctx, i.ID)
		isBehind := err == nil && answer.Generation < i.Generation || client.ExitCode(err) == api.ExitNotFound
		isBehind = isBehind || err == nil && answer.Sealed < sealed
		if !isBehind {
			return answer, err
		}
		if !wakeup.Sleep(ctx, askPause) {
			return api.Sites{}, errors.New("it has not received the instance's latest change")
		}
	}
}

// Record is a DNS record that the owner has to create.
type Record struct {
	Name  string `json:"name"`
	Type  string `json:"type"`
	Value string `json:"value"`
}

// String returns the record as in a zone file.
func (r Record) String() string {
	if r.Type == "TXT" {
		r.Value = strconv.Quote(r.Value)
	}
	return r.Name + ". " + r.Type + " " + r.Value
}

// Finding is the state of one domain at one ingress.
type Finding struct {
	api.Site
	Instance string   `json:"instance"`
	Node     stmt.Key `json:"node"`
	NodeName string   `json:"node_name"`
	URL      string   `json:"url,omitempty"`
	Problem  string   `json:"problem,omitempty"` // the first obstacle; "" if the domain works
	Records  []Record `json:"records"`           // those that are missing; never null
}

// stateUnknown is the state at an ingress that gives no answer.
const stateUnknown = "unknown"

// problemOrdering is the only Finding.Problem that ends by itself.
const problemOrdering = "the certificate is being ordered"

// Findings returns a Finding for each ingress.
func (s Survey) Findings(r domain.Rule) []Finding {
	out := []Finding{}
	for _, g := range s.Ingresses {
		f := Finding{Host: r.Host, Path: r.Path, Own: true, State: stateUnknown, Instance: s.Instance.ID, Node: g.Node, NodeName: g.Name, Records: []Record{}}
		at := slices.IndexFunc(g.Sites.Sites, func(site api.Site) bool { return site.Own && site.Host == r.Host && site.Path == r.Path })
		switch cert, isGiven := s.Instance.OwnCertificates[r.Host]; {
		case g.Err != nil:
			f.Reason = g.Err.Error()
		case isGiven && !cert.Expired && !slices.Contains(cert.Nodes, g.Node):
			f.State, f.Reason = api.SiteRefused, "it lacks your certificate, because it is somebody else's and --ingress has not named it"
		case at < 0:
			f.State, f.Reason = api.SiteRefused, "its operator does not accept the instance"
		default:
			f.Site, f.URL = g.Sites.Sites[at], g.formatURL(r.Host, r.Path)
		}
		if f.State == api.SiteUnproven && !f.LeadsHere || f.State == api.SiteServed && f.DNSProblem != "" {
			f.Records = g.addressRecords(r.Host)
		}
		if f.State == api.SiteUnproven {
			f.Records = append(f.Records, Record{domain.ProofPrefix + strings.TrimPrefix(r.Host, domain.Wildcard), "TXT", reach.ProofText(s.Instance.Owner)})
		}
		f.Problem = s.findProblem(f, r)
		out = append(out, f)
	}
	return out
}

func (s Survey) findProblem(f Finding, r domain.Rule) string {
	switch {
	case f.State != api.SiteServed:
		return cmp.Or(f.Reason, f.State)
	case f.URL == "":
		return "it serves neither HTTP nor HTTPS"
	// A certificate that the ingress has ordered shows that visitors arrive, for example through a CDN.
	case f.DNSProblem != "" && (f.Certificate != api.CertificateValid || !s.Instance.OwnCertificates[r.Host].Expires.IsZero()):
		return f.DNSProblem
	case f.PortProblem != "":
		return f.PortProblem
	case f.Certificate == api.CertificateFailed:
		return "no certificate: " + f.CertificateProblem
	case f.Certificate == api.CertificateWaiting:
		return problemOrdering
	}
	return ""
}

// addressRecords skips what is no address, because an ingress can answer anything.
func (g Ingress) addressRecords(host string) []Record {
	out := []Record{}
	for _, word := range g.Addresses {
		if a, err := netip.ParseAddr(word); err == nil {
			out = append(out, addressRecord(host, a))
		}
	}
	return out
}

func (g Ingress) formatURL(host, path string) string {
	scheme, port, usual := "https", g.HTTPSPort, 443
	if port == 0 {
		scheme, port, usual = "http", g.HTTPPort, 80
	}
	switch port {
	case 0:
		return ""
	case usual:
		return scheme + "://" + host + path
	}
	return scheme + "://" + net.JoinHostPort(host, strconv.Itoa(port)) + path
}

// Best returns the finding of the ingress that is nearest to serving a domain.
func Best(findings []Finding) (Finding, bool) {
	if len(findings) == 0 {
		return Finding{}, false
	}
	rank := func(f Finding) int {
		return slices.Index([]bool{f.Problem == "" && f.DNSProblem == "", f.Problem == "", f.State == api.SiteServed && f.DNSProblem == "",
			f.LeadsHere && (f.State == api.SiteUnproven || f.TakenByOwner), // it will serve the name, so the address is right
			f.State == api.SiteServed, f.State == api.SiteUnproven, f.State != stateUnknown, true}, true)
	}
	return slices.MinFunc(findings, func(a, b Finding) int { return cmp.Compare(rank(a), rank(b)) }), true
}

// Advise emits the DNS records that a domain lacks, or why no ingress can serve it.
func (s Survey) Advise(ctx context.Context, r domain.Rule) {
	chosen := s.chooseIngresses(s.Findings(r))
	f, ok := Best(chosen)
	switch {
	case !ok:
		progress.Warn(ctx, owndomain.Kind,
			"no ingress node serves %s, so %s leads nowhere yet\nhint: on a node with a public address, set ingress = true in formd.toml", s.Instance.Name, r.Address())
	case len(f.Records) > 0:
		var text strings.Builder
		text.WriteString(formatRecords(chosen))
		reads := "reads the site's traffic"
		if s.Instance.Confidential {
			reads = "passes the site's TLS through to the guest"
		}
		fmt.Fprintf(&text, "\nthat is the ingress %s, which %s", f.NodeName, reads)
		if len(chosen) > 1 {
			fmt.Fprintf(&text, "; with %s, which does too, the site survives the death of one",
				lists.Join(chosen[1:], " and ", func(o Finding) string { return o.NodeName }))
		}
		if f.State == api.SiteUnproven {
			fmt.Fprintf(&text, "\nit does not serve the name yet: %s", f.Reason)
		}
		if len(f.Addresses) > 0 && !s.Instance.Confidential {
			text.WriteString("\nif a proxy such as Cloudflare's stands in front, keep the records, and list the proxy in that node's ingress-trusted-proxy")
		}
		for _, g := range s.Ingresses {
			if g.Err != nil && !f.LeadsHere {
				fmt.Fprintf(&text, "\nif the name already leads to the ingress %s, which gave no answer, keep its address", g.Name)
			}
		}
		progress.Note(ctx, owndomain.Kind, "%s works once DNS has:%s\nhint: then check it: {form domain check %s}", f.URL, &text, r.Host)
		if f.PortProblem != "" {
			progress.Warn(ctx, owndomain.Kind, "%s: %s", r.Address(), f.PortProblem)
		}
	case f.TakenByOwner: // as while form up swaps the domains of two services
		progress.Note(ctx, owndomain.Kind, "%s leads to %s once your other instance has given up that name\nhint: to check it: {form domain check %s}",
			r.Address(), s.Instance.Name, r.Host)
	case f.Problem != "" && f.Problem != problemOrdering:
		progress.Warn(ctx, owndomain.Kind, "%s does not work at the ingress %s: %s\nhint: to see every ingress: {form domain check %s}",
			r.Address(), f.NodeName, f.Problem, r.Host)
	}
}

// ShortestURL returns the shortest URL of an instance's site that works, or "". An own domain wins over a name
// that an ingress gives, and a whole host over a path.
func (s Survey) ShortestURL() string {
	var hosts, paths, given []string
	for _, r := range domain.Rules(s.Instance.Spec.Domains) {
		// A certificate follows within seconds, and the first visitor waits for it.
		switch f, _ := Best(s.Findings(r)); {
		case r.Redirect != "" || r.IsWildcard() || f.URL == "" || f.Problem != "" && f.Problem != problemOrdering:
		case r.Path == "":
			hosts = append(hosts, f.URL)
		default:
			paths = append(paths, f.URL)
		}
	}
	for _, g := range s.Ingresses {
		for _, site := range g.Sites.Sites {
			isValid := strings.HasPrefix(site.Host, s.Instance.Name+".") && domain.CheckHost(site.Host) == nil
			if u := g.formatURL(site.Host, ""); !site.Own && site.State == api.SiteServed && isValid && u != "" {
				given = append(given, u)
			}
		}
	}
	for _, urls := range [][]string{hosts, paths, given} {
		if len(urls) > 0 {
			return slices.MinFunc(urls, func(a, b string) int { return cmp.Compare(len(a), len(b)) })
		}
	}
	return ""
}

// Announce emits the shortest URL of an instance's site, its other public ports, and what its domains lack.
func Announce(ctx context.Context, c *client.Client, i api.Instance) error {
	var s Survey
	var err error
	if len(i.Spec.Domains) > 0 || slices.ContainsFunc(i.Public, isSiteURL) {
		s, err = Ask(ctx, c, i)
	}
	shortest := s.ShortestURL()
	if shortest != "" {
		progress.Note(ctx, owndomain.Kind, "public: %s", shortest)
	}
	for _, u := range i.Public {
		if !isSiteURL(u) || shortest == "" && !u.Own {
			progress.Note(ctx, owndomain.Kind, "public: %s", u.URL)
		}
	}
	if err != nil {
		return err
	}
	for _, r := range domain.Rules(i.Spec.Domains) {
		s.Advise(ctx, r)
	}
	return nil
}

// ExplainNoURLs tells why an instance has no public URL.
func ExplainNoURLs(i api.Instance) string {
	if !appinfo.WantsVisitors(i) {
		return i.Name + " has no public port; EXPOSE a port as public in a Formfile, or use --public with form ship or form up"
	}
	return i.Name + " has no URL: no known ingress node serves it, or another instance competes for the same name or port"
}

func isSiteURL(u api.PublicURL) bool { return strings.HasPrefix(u.URL, "http") }
