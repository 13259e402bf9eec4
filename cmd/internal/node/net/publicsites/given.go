package publicsites

import (
	"crypto/tls"
	"slices"

	"github.com/formthefog/formation/cmd/internal/node/net/routes"
	"github.com/formthefog/formation/cmd/internal/protocol/sitecert"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/domain"
)

// givenVersion tells the states of a certificate's registers apart, so that each is decrypted once.
type givenVersion struct {
	host    string
	owner   stmt.Key
	sum     [32]byte
	issuers string
}

// applyGivenCertificates gives each own domain the certificate of the owner who has won it.
func (s *Server) applyGivenCertificates(v *crdt.View, t routes.Table) {
	if s.certificates == nil {
		return
	}
	byHost, opened := map[string]*tls.Certificate{}, map[givenVersion]*tls.Certificate{}
	for host, owner := range t.OwnHosts { // any order: hosts are independent
		r, exists := sitecert.Find(v, owner, host)
		if !exists && t.UnderWildcard[host] {
			r, exists = sitecert.Find(v, owner, domain.WildcardOf(host))
		}
		if !exists || t.Sites[host].PassThrough || !slices.Contains(r.Nodes, s.cfg.Identity.NodeKey()) {
			continue
		}
		version := givenVersion{r.Name, owner, r.Sum, string(v.SealedAt(owner, r.Slot+1).Public)}
		cert, isKnown := s.given[version]
		if !isKnown {
			var err error
			if cert, err = sitecert.Open(v, r, s.cfg.Identity.Key); err != nil {
				s.cfg.Logger.Warn("cannot use an owner's certificate", "domain", host, "err", err)
			}
		}
		byHost[host], opened[version] = cert, cert
	}
	s.given = opened
	s.certificates.SetGiven(byHost)
}
