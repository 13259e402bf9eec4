package api

import (
	"context"
	"net/http"
	"net/netip"
	"net/url"
	"strconv"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/accesslog"
	"github.com/formthefog/formation/cmd/internal/protocol/sitecert"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/domain"
)

// Sites tells how one ingress serves the names of an instance.
type Sites struct {
	Generation uint64 `json:"generation"`       // of the spec that the answer refers to
	Sealed     uint64 `json:"sealed,omitempty"` // the same for its owner's certificates; see sitecert.CountChanges
	// Addresses are those of the ingress that DNS records should name.
	Addresses []string `json:"addresses"`
	HTTPPort  int      `json:"http_port"` // 0: not served
	HTTPSPort int      `json:"https_port"`
	Sites     []Site   `json:"sites"`
	// Greets means that the ingress answers at GreetingPath.
	Greets bool `json:"greets,omitempty"`
}

// An ingress answers a request for GreetingPath with GreetingHeader, so that an owner can tell it from another web server.
const (
	GreetingPath   = "/.well-known/formation-ingress"
	GreetingHeader = "Formation-Ingress"
)

// Values of Site.State.
const (
	SiteServed   = "served"
	SiteUnproven = "unproven" // DNS does not name the owner
	SiteTaken    = "taken"    // another instance has the name
	SiteRefused  = "refused"
)

// Values of Site.Certificate.
const (
	CertificateValid   = "valid"
	CertificateWaiting = "waiting" // for DNS, an order or a first client
	CertificateFailed  = "failed"
)

// Site is one name of an instance at one ingress.
type Site struct {
	Host string `json:"host"`
	Path string `json:"path,omitempty"`
	// Own is true for an own domain, and false for a name that the ingress gives.
	Own    bool   `json:"own"`
	State  string `json:"state"`
	Reason string `json:"reason,omitempty"`
	// NeedsProof means that the owner is not an operator of the ingress, or that DNS names another owner.
	NeedsProof bool `json:"needs_proof,omitempty"`
	// DNSProblem tells why an own domain does not lead to the ingress; "" means that it does.
	DNSProblem string `json:"dns_problem,omitempty"`
	// LeadsHere means that the address records of an own domain name the ingress, which may not serve it yet.
	LeadsHere bool `json:"leads_here,omitempty"`
	// Addresses are those that a served own domain resolves to. OwnAddresses are the ones among them that name the ingress.
	Addresses    []netip.Addr `json:"addresses,omitempty"`
	OwnAddresses []netip.Addr `json:"own_addresses,omitempty"`
	// TakenByOwner means that the instance that has the name belongs to the same owner.
	TakenByOwner bool `json:"taken_by_owner,omitempty"`
	// PortProblem tells that no ready replica accepts a connection on the port of an own domain.
	PortProblem string `json:"port_problem,omitempty"`
	// Certificate is "" unless an own domain is served by HTTPS.
	Certificate        string    `json:"certificate,omitempty"`
	CertificateProblem string    `json:"certificate_problem,omitempty"`
	Expires            time.Time `json:"expires,omitzero"`
}

// Sites asks an ingress about the names of an instance. The ingress also looks at their DNS records again.
func (c *Client) Sites(ctx context.Context, id string) (Sites, error) {
	return get[Sites](ctx, c, instancePath(id)+"/sites")
}

func (s *server) handleSites(r *http.Request, spec appspec.Spec) (any, error) {
	out := Sites{Generation: spec.Generation}
	if s.Sites != nil {
		out = s.Sites(r.Context(), spec.ID)
	}
	out.Addresses, out.Sites = append([]string{}, out.Addresses...), append([]Site{}, out.Sites...)
	return out, nil
}

// OwnCertificate is one that an owner has brought, and so must renew.
type OwnCertificate struct {
	Expires time.Time  `json:"expires"`
	Due     bool       `json:"due,omitempty"` // it expires soon, or has
	Expired bool       `json:"expired,omitempty"`
	Nodes   []stmt.Key `json:"nodes,omitempty"` // have its key
}

func addOwnCertificates(i *Instance, v *crdt.View, now time.Time) {
	if len(i.Spec.Domains) == 0 || i.Confidential {
		return
	}
	found := map[string]OwnCertificate{}
	for _, r := range domain.Rules(i.Spec.Domains) {
		if cert, ok := sitecert.Find(v, i.Owner, r.Host); ok {
			i.OwnCertificates, found[r.Host] = found, OwnCertificate{time.Unix(cert.Expires, 0).UTC(), sitecert.IsDue(cert, now), now.Unix() > cert.Expires, cert.Nodes}
		}
	}
}

// AccessLog returns requests that the answering node has served for an instance's sites.
func (c *Client) AccessLog(ctx context.Context, id string, q accesslog.Query) (accesslog.Page, error) {
	values := url.Values{"tail": {strconv.Itoa(q.Tail)}}
	if !q.After.IsZero() {
		values.Set("after", q.After.UTC().Format(time.RFC3339Nano))
	}
	return get[accesslog.Page](ctx, c, instancePath(id)+"/access-log?"+values.Encode())
}

func (s *server) handleAccessLog(r *http.Request, spec appspec.Spec) (any, error) {
	var q accesslog.Query
	var err error
	if text := r.URL.Query().Get("tail"); text != "" {
		if q.Tail, err = strconv.Atoi(text); err != nil || q.Tail < 0 || q.Tail > accesslog.MaxTail {
			return nil, Problemf(ExitUsage, "tail: %.40q is not a whole number from 0 to %d", text, accesslog.MaxTail)
		}
	}
	if text := r.URL.Query().Get("after"); text != "" {
		if q.After, err = time.Parse(time.RFC3339Nano, text); err != nil {
			return nil, Problemf(ExitUsage, "after: %.40q is not a time such as 2006-01-02T15:04:05Z", text)
		}
	}
	if s.AccessLog == nil {
		return accesslog.Page{Entries: []accesslog.Entry{}}, nil
	}
	return s.AccessLog(accesslog.Site{Owner: spec.Owner.String(), Instance: spec.ID}, q)
}
