package guestmesh

import (
	"path/filepath"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/jsonfile"
)

// In a live move the guest keeps its key, and gets another node. That node claims the slot a moment
// after the guest runs on it, and the old claim may be gone by then. Without a claim the guest would
// have no peers, no names and no IPv4 address. So it changes nothing until the new claim has arrived.

// moveLimit is how long the guest waits for that claim. Removals of peers wait as long.
const moveLimit = time.Minute

// LeaveNode implements [guest.MeshMover].
func (m *Mesh) LeaveNode() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.verifier == nil {
		return
	}
	m.joined, m.mustRenew = false, true
	m.endpoints = nil // they mean nothing to the new host
	var limit *time.Timer
	limit = time.AfterFunc(moveLimit, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.move == limit {
			m.move = nil
			m.configurePeers()
		}
	})
	m.move = limit
}

// JoinNode implements [guest.MeshMover]. The pin changes like at the first boot after a takeover: the
// node is the host's word, and only that node's signed claim gives the guest any peers.
func (m *Mesh) JoinNode(cfg guestwire.MeshConfig) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.verifier == nil || cfg.Node.IsZero() {
		return
	}
	if cfg.Node == m.pin.Node { // it has only slept, and a handshake would wake its peers
		m.joined, m.mustRenew = true, false
		m.peers.ExpireSessions()
		m.configurePeers()
		return
	}
	m.pin.Node, m.verifier.pin.Node, m.joined = cfg.Node, cfg.Node, true
	if !cfg.Home.IsZero() {
		m.hint = crdt.Home{Node: cfg.Home, Address: cfg.HomeAddress}
	}
	m.configurePeers()
	go m.saveMovedPin()
}

// saveMovedPin lets the next boot, or a successor of this agent, use the same key.
func (m *Mesh) saveMovedPin() {
	m.savingPin.Lock()
	defer m.savingPin.Unlock()
	m.mu.Lock()
	pin := m.pin
	m.mu.Unlock()
	if err := jsonfile.Write(filepath.Join(m.cfg.Dir, pinFile), pin); err != nil {
		m.cfg.Log.Warn("mesh: cannot record the guest's new node", "err", err)
	}
}

// awaitsNewClaim reports whether a move still keeps the configuration as it is. parties is nil if the
// claim own does not count. m.mu is held.
func (m *Mesh) awaitsNewClaim(own crdt.Claim, parties []reach.Party) bool {
	// Names resolve only to located peers. Devices have no location.
	isLocated := len(m.endpoints) > 0 || !slices.ContainsFunc(parties, func(p reach.Party) bool { return p.Device.IsZero() })
	if m.move != nil && m.joined && parties != nil && isLocated && own.MeshKey == m.public.String() {
		m.move.Stop()
		m.move = nil
	}
	return m.move != nil
}

var _ guest.MeshMover = (*Mesh)(nil)
