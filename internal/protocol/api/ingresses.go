package api

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// IsUnreachable reports whether all nodes that serve the URL are dead.
func (u PublicURL) IsUnreachable() bool { return len(u.Silent) > 0 && len(u.Silent) == len(u.Nodes) }

// noteSilentIngresses fills in PublicURL.Silent. If replicas serve and a URL has no ingress left, the reason says so.
func (s *server) noteSilentIngresses(i *Instance, v *crdt.View) {
	for at := range i.Public {
		u := &i.Public[at]
		u.Silent = lists.Filter(u.Nodes, func(k stmt.Key) bool { return s.Placement.Live(k) == "dead" })
	}
	at := slices.IndexFunc(i.Public, PublicURL.IsUnreachable)
	// Any node can declare itself an ingress, so the URL of a dead one matters only if it was the last, or is the owner's own.
	if own := slices.IndexFunc(i.Public, func(u PublicURL) bool { return u.Own && u.IsUnreachable() }); own >= 0 {
		at = own
	} else if slices.ContainsFunc(i.Public, func(u PublicURL) bool { return !u.IsUnreachable() }) {
		return
	}
	if at < 0 || i.Status != StatusSuccess || !slices.ContainsFunc(i.Replicas, func(r Replica) bool { return r.Ready }) {
		return
	}
	why := "no ingress serves " + i.Public[at].URL + ": " + lists.Join(i.Public[at].Silent, " and ", v.ShowNode) + " did not answer"
	if i.Reason != "" {
		why += "; " + i.Reason
	}
	i.Reason, i.Code = why, codes.NoIngress
}
