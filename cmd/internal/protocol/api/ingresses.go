package api

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// IsUnreachable reports whether all nodes that serve the URL are dead.
func (u PublicURL) IsUnreachable() bool { return len(u.Silent) > 0 && len(u.Silent) == len(u.Nodes) }

// WithSilent returns a copy of urls with their Silent nodes.
func WithSilent(urls []PublicURL, isDead func(stmt.Key) bool) []PublicURL {
	return lists.OrEmpty(lists.Map(urls, func(u PublicURL) PublicURL {
		u.Silent = lists.Filter(u.Nodes, isDead)
		return u
	}))
}

// FindUnreachable returns a URL that visitors need, and that has no ingress left. Any node can declare itself an
// ingress, so the URL of a dead one counts only if it was the last, or is the owner's own.
func FindUnreachable(urls []PublicURL) (_ PublicURL, found bool) {
	if u, found := lists.Find(urls, func(u PublicURL) bool { return u.Own && u.IsUnreachable() }); found {
		return u, true
	}
	if len(urls) == 0 || slices.ContainsFunc(urls, func(u PublicURL) bool { return !u.IsUnreachable() }) {
		return PublicURL{}, false
	}
	return urls[0], true
}

// noteSilentIngresses fills in PublicURL.Silent. If replicas serve and a URL has no ingress left, the reason says so.
func (s *server) noteSilentIngresses(i *Instance, v *crdt.View) {
	i.Public = WithSilent(i.Public, func(k stmt.Key) bool { return s.Placement.Live(k) == "dead" })
	u, found := FindUnreachable(i.Public)
	if !found || i.Status != StatusSuccess || !slices.ContainsFunc(i.Replicas, func(r Replica) bool { return r.Ready }) {
		return
	}
	why := "no ingress serves " + u.URL + ": " + lists.Join(u.Silent, " and ", v.ShowNode) + " did not answer"
	if i.Reason != "" {
		why += "; " + i.Reason
	}
	i.Reason, i.Code = why, codes.NoIngress
}
