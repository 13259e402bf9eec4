package api

import (
	"context"
	"net/http"
	"net/url"
	"time"

	"github.com/formthefog/formation/crdt"
)

// Sites tells how one ingress serves the names of an instance.
type Sites struct {
	Generation uint64 `json:"generation"` // of the spec that the answer refers to
	// Addresses are those of the ingress that DNS records should name.
	Addresses []string `json:"addresses"`
	HTTPPort  int      `json:"http_port"` // 0: not served
	HTTPSPort int      `json:"https_port"`
	Sites     []Site   `json:"sites"`
}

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
	return get[Sites](ctx, c, "/v1/instances/"+url.PathEscape(id)+"/sites")
}

func (s *server) handleSites(r *http.Request, spec crdt.Spec) (any, error) {
	out := Sites{Generation: spec.Generation}
	if s.Sites != nil {
		out = s.Sites(r.Context(), spec.ID)
	}
	out.Addresses, out.Sites = append([]string{}, out.Addresses...), append([]Site{}, out.Sites...)
	return out, nil
}
