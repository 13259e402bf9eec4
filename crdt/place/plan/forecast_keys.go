package plan

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/stmt"
)

// A node that has the network's root key sets RootKeyLabel to RootKeyKept. Nothing proves it, so only forecasts read it.
const (
	RootKeyLabel = "formd.root-key"
	RootKeyKept  = "kept"
)

// findRootKeyNodes returns the nodes that answer, and report that they have the root key.
func (w World) findRootKeyNodes() []stmt.Key {
	out := []stmt.Key{}
	for i := range w.Nodes {
		if n := &w.Nodes[i]; n.Labels[RootKeyLabel] == RootKeyKept && !w.isDead(n.Key) {
			out = append(out, n.Key)
		}
	}
	return out
}

// losesSecrets reports whether s has a secret that no node would have without the dying one. No node can read the
// secrets of a confidential instance anyway.
func (w World) losesSecrets(s *crdt.Spec, dying stmt.Key) bool {
	if w.Secrets == nil || s.IsConfidential() {
		return false
	}
	var hosts []stmt.Key
	for _, c := range w.Claims[s.ID] {
		if c.Phase != crdt.ClaimFailed && c.Why().Code != codes.AwaitsSecrets {
			hosts = append(hosts, c.Node)
		}
	}
	answers := func(k stmt.Key) bool { return !w.isAbsent(k) }
	survives := func(k stmt.Key) bool { return k != dying && answers(k) }
	return slices.ContainsFunc(w.Secrets(s.ID), func(secret crdt.Secret) bool {
		sources := slices.Concat(hosts, secret.To)
		if secret.Name == crdt.BackupsSecret || slices.ContainsFunc(sources, survives) { // guests start without the former
			return false
		}
		// Standbys fetch the secrets in advance, but publish nothing about that.
		return !slices.ContainsFunc(sources, answers) || !slices.ContainsFunc(w.Standbys(s), survives)
	})
}
