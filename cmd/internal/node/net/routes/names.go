package routes

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/lists"
)

// MaxProofsPerOwner limits the hosts whose TXT records an ingress looks up for one owner.
const MaxProofsPerOwner = 128

// claim is an instance's wish for a name or a port that others may want too.
type claim struct {
	*app
	rule         domain.Rule // of a name
	isOwn        bool        // an own domain, and not APP.DOMAIN
	isFormer     bool        // an own domain that only the previous release has
	isProven     bool
	proofProblem string // why an own domain is not proven
	isRival      bool   // another instance of its owner has the name
}

func (b *builder) addDomains(a *app, current []domain.Rule) {
	for _, r := range domain.Rules(a.spec.Domains) {
		c := claim{app: a, rule: r, isOwn: true, isFormer: domain.Index(current, r.Address()) < 0}
		if state, reason := b.admitDomain(&c); state != api.SiteServed {
			b.noteName(c, state, reason)
			continue
		}
		b.names[r.Host] = append(b.names[r.Host], c)
	}
}

// admitDomain decides whether a claim may compete for its host.
func (b *builder) admitDomain(c *claim) (state, reason string) {
	host, owner := c.rule.Host, c.spec.Owner
	if err := reach.CheckConfidentialDomain(c.spec, c.rule); err != nil {
		return api.SiteRefused, err.Error()
	}
	switch {
	case slices.ContainsFunc(strings.Split(host, "."), func(l string) bool { _, isKey := names.ParseLabel(l); return isKey }):
		return api.SiteRefused, "only the ingress gives out names that contain an owner's key"
	case c.spec.Private:
		return api.SiteRefused, "the instance is private"
	case c.rule.Redirect == "" && reach.DomainPort(c.spec, c.rule) == 0:
		return api.SiteRefused, "the instance has no web port, and the domain names no port"
	}
	if !c.isOperators && !slices.Contains(b.out.Proofs[owner], host) {
		if len(b.out.Proofs[owner]) == MaxProofsPerOwner {
			return api.SiteRefused, fmt.Sprintf("an ingress serves at most %d own domains of an owner who is not its operator", MaxProofsPerOwner)
		}
		b.out.Proofs[owner] = append(b.out.Proofs[owner], host)
	}
	if b.c.CheckProof == nil {
		reason = "this ingress checks no proofs"
	} else if err := b.c.CheckProof(host, owner); err != nil {
		reason = err.Error()
	}
	if c.isProven, c.proofProblem = reason == "", reason; !c.isProven && !c.isOperators {
		return api.SiteUnproven, reason
	}
	return api.SiteServed, ""
}

// chooseWinner returns the best of the claims on a name or port, and records it as the holder. isHeld reports
// whether a claim belongs to the previous holder.
func (b *builder) chooseWinner(key string, claims []claim, isHeld func(claim) bool) claim {
	keeps := func(c claim) bool { return isHeld(c) && !c.isStopped() }
	winner := slices.MinFunc(claims, func(x, y claim) int {
		return cmp.Or(
			preferTrue(keeps(x) && !x.isOwn, keeps(y) && !y.isOwn), // not even DNS takes APP.DOMAIN from a running site
			preferTrue(x.isProven, y.isProven),
			preferTrue(keeps(x), keeps(y)),
			cmp.Compare(b.ownerPriority(x.spec.Owner), b.ownerPriority(y.spec.Owner)),
			preferTrue(isHeld(x), isHeld(y)),
			preferTrue(x.isReady, y.isReady),
		) // among equals, MinFunc returns the first
	})
	b.recordHolder(key, winner.app, isHeld(winner))
	return winner
}

// recordHolder ignores an instance that has never served, so that it cannot reserve names.
func (b *builder) recordHolder(key string, a *app, wasHolder bool) {
	if a.isReady || wasHolder {
		b.out.Holders[key] = Holder{a.spec.Owner, a.spec.ID}
	}
}

func preferTrue(x, y bool) int {
	return lists.CompareBools(y, x)
}

// assignNames gives each host, with all its paths, to one owner.
func (b *builder) assignNames() {
	for _, host := range slices.Sorted(maps.Keys(b.names)) {
		claims, holder := b.names[host], b.c.Holders[host]
		winner := b.chooseWinner(host, claims, func(c claim) bool { return c.spec.Owner == holder.Owner })
		owner := winner.spec.Owner
		// Only the owner can set a domain, but a deploy key can rename its app.
		slices.SortStableFunc(claims, func(x, y claim) int {
			return cmp.Or(cmp.Compare(x.rule.Path, y.rule.Path), preferTrue(!x.isFormer, !y.isFormer), preferTrue(x.isOwn, y.isOwn),
				preferTrue(x.spec.ID == holder.Instance, y.spec.ID == holder.Instance))
		})
		for _, c := range claims {
			if reason := b.findConflict(c, owner); reason != "" {
				b.addProblem("%s: %s", c.rule.Address(), reason)
				c.isRival = c.spec.Owner == owner
				if winner.isProven && c.isOwn && !c.isProven { // an operator, who now needs a proof too
					b.noteName(c, api.SiteUnproven, c.proofProblem)
				} else {
					b.noteName(c, api.SiteTaken, reason)
				}
				continue
			}
			b.serveName(c)
			if _, isHeld := b.out.Holders[host]; isHeld && c.rule.Path == "" {
				b.out.Holders[host] = Holder{owner, c.spec.ID}
			}
		}
	}
}

// extendWildcards keeps a rule for one path from taking the rest of its host away from a wildcard.
func (b *builder) extendWildcards() {
	for host, owner := range b.out.OwnHosts { // any order: no wildcard is under another
		wildcard := domain.WildcardOf(host)
		if _, isWhole := b.out.Sites[host]; isWhole || b.out.OwnHosts[wildcard] != owner {
			continue
		}
		b.out.UnderWildcard[host] = true
		for _, c := range b.names[wildcard] {
			_, isTaken := b.out.Sites[host+c.rule.Path]
			if site, isServed := b.out.Sites[c.rule.Address()]; isServed && !isTaken && site.Redirect != host {
				b.out.Sites[host+c.rule.Path] = site
			}
		}
	}
}

func (b *builder) findConflict(c claim, winner stmt.Key) string {
	switch _, isTaken := b.out.Sites[c.rule.Address()]; {
	case c.spec.Owner != winner:
		return "another owner has that name"
	case isTaken:
		return "another instance of its owner has that name"
	case b.out.Sites[c.rule.Host].PassThrough:
		return "a confidential instance has the whole host"
	}
	return ""
}

func (b *builder) serveName(c claim) {
	s := c.siteService(reach.DomainPort(c.spec, c.rule))
	if c.isOwn && !s.PassThrough {
		s.PreferHTTPS, s.HSTS = !c.rule.AllowHTTP, c.rule.HSTS
	}
	if c.isOwn {
		b.out.OwnHosts[c.rule.Host] = c.spec.Owner
	}
	if s.Redirect = c.rule.Redirect; s.Redirect != "" {
		s.Replicas = nil
	}
	b.out.Sites[c.rule.Address()] = s
	b.noteName(c, api.SiteServed, "")
}

func (b *builder) noteName(c claim, state, reason string) {
	needsProof := c.isOwn && !c.isOperators || state == api.SiteUnproven
	site := api.Site{Host: c.rule.Host, Path: c.rule.Path, Own: c.isOwn, State: state, Reason: reason, NeedsProof: needsProof, TakenByOwner: c.isRival}
	b.out.Names[c.spec.ID] = append(b.out.Names[c.spec.ID], site)
}
