package clienttest

import (
	"maps"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
)

// ChangeRecord publishes what change makes of the member's record.
func (m Member) ChangeRecord(change func(*crdt.Node)) {
	m.via.T.Helper()
	record, _ := m.State.View().Node(m.Key)
	record.Labels = maps.Clone(record.Labels)
	change(&record)
	must(m.via.T, m.State.SetNode(m.via.T.Context(), record))
	m.gossip()
}

// Downgrade publishes the member's record as version bac285a6 does, whose protocol number is 1.
func (m Member) Downgrade() {
	m.via.T.Helper()
	m.ChangeRecord(func(n *crdt.Node) {
		n.Version, n.Labels[nodelabel.Features] = "bac285a6", nodelabel.OwnFeatures
		delete(n.Labels, place.ProtocolLabel)
	})
}

// FallBelowFloor publishes the member's record as version 0381f0be does, whose protocol number is 0.
func (m Member) FallBelowFloor() {
	m.via.T.Helper()
	m.ChangeRecord(func(n *crdt.Node) {
		n.Version = "0381f0be"
		delete(n.Labels, place.ProtocolLabel)
	})
}
