package eventlog

import (
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/history"
)

// standbys are the nodes that have parts of one instance, whether or not they run it. Both lists are sorted.
type standbys struct{ copies, secrets []stmt.Key }

// observeStandbys returns an event for each node that has lost its part in an instance that still exists.
func (p *Placements) observeStandbys(c placementChange) (events []history.PastEvent) {
	c.world.Ranks = &p.ranks
	all := map[string]standbys{}
	for _, spec := range c.now.Instances() {
		was, now := p.standbys[spec.ID], c.findStandbys(&spec)
		addLeavers := func(kind, format string, before, after []stmt.Key) {
			for _, k := range before {
				if !slices.Contains(after, k) {
					text := fmt.Sprintf(format, c.nodeName(k), spec.Name)
					events = append(events, history.PastEvent{Kind: kind, Node: k, Instance: spec.ID, Name: spec.Name, Owner: spec.Owner, Slot: -1, Text: text})
				}
			}
		}
		addLeavers(history.KindCopyLeft, "%s no longer keeps a copy of %s", was.copies, now.copies)
		addLeavers(history.KindSecretsLeft, "%s no longer gets the secrets of %s", was.secrets, slices.Concat(now.secrets, nodesOf(c.now.Claims(spec.ID))))
		if len(now.copies)+len(now.secrets) > 0 {
			all[spec.ID] = now
		}
	}
	p.standbys = all
	return events
}

func (c placementChange) findStandbys(spec *crdt.Spec) (s standbys) {
	for _, part := range c.now.Copies(spec.ID) {
		if part.Copy.HasCopy { // otherwise it only votes
			s.copies = append(s.copies, part.Node)
		}
	}
	if !spec.IsConfidential() { // otherwise only its guests get the secrets
		for _, secret := range c.now.Secrets(spec.ID) {
			s.secrets = append(s.secrets, secret.To...)
		}
	}
	if len(s.secrets) > 0 {
		s.secrets = append(s.secrets, c.world.Standbys(spec)...)
	}
	slices.SortFunc(s.copies, stmt.Key.Compare)
	slices.SortFunc(s.secrets, stmt.Key.Compare)
	return standbys{slices.Compact(s.copies), slices.Compact(s.secrets)}
}
