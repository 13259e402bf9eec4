package clienttest

import (
	"crypto/ed25519"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
)

// Member is a node whose record and claims a test publishes.
type Member struct {
	via   *Node
	Key   stmt.Key
	State *statesync.Replica
}

// Join publishes the record of a node; that of n itself for NodeKey.
func (n *Node) Join(name string, key ed25519.PrivateKey) Member {
	n.T.Helper()
	m, addrs := Member{n, stmt.KeyOf(key), n.State}, n.Addrs
	if !key.Equal(NodeKey) {
		addrs = nil // it does not answer the client
		var err error
		m.State, err = statesync.Open(statesync.ReplicaConfig{Dir: filepath.Join(n.Dir, name), Key: key, Network: Network, Engine: crdt.NewModel()})
		must(n.T, err)
		n.T.Cleanup(func() { must(n.T, m.State.Close()) })
	}
	labels := map[string]string{
		nodelabel.Volumes: nodelabel.VolumesKept, nodelabel.Copies: nodelabel.CopiesKept, place.ProtocolLabel: strconv.Itoa(nodelabel.Protocol),
	}
	must(n.T, m.State.SetNode(n.T.Context(), crdt.Node{
		Name: name, Addrs: addrs, Labels: labels, Total: crdt.Resources{CPUs: 4, Memory: 8 << 30, Disk: 100 << 30},
	}))
	m.gossip()
	return m
}

func (m Member) gossip() {
	if m.State == m.via.State { // it would resend a spec that the client may just have replaced
		return
	}
	_, err := m.via.State.Submit(m.via.T.Context(), m.State.Held()...)
	must(m.via.T, err)
}

// Drain publishes that the member drains.
func (m Member) Drain() {
	m.via.T.Helper()
	record, _ := m.State.View().Node(m.Key)
	record.Draining = true
	must(m.via.T, m.State.SetNode(m.via.T.Context(), record))
	m.gossip()
}

// Publish replaces the member's register for the first slot of an instance.
func (m Member) Publish(id string, c crdt.Claim) {
	m.via.T.Helper()
	c.Instance, c.Owner = id, stmt.KeyOf(OwnerKey)
	must(m.via.T, m.State.SetClaims(m.via.T.Context(), []crdt.Claim{c}))
	m.gossip()
}

// World is the view, in which the nodes that a test has killed are dead.
func (n *Node) World(v *crdt.View) world.World {
	dead := map[stmt.Key]time.Duration{}
	for key := range n.Dead.Range {
		dead[key.(stmt.Key)] = time.Second
	}
	return world.Of(v, stmt.KeyOf(NodeKey), dead)
}

// FirstEpoch is the epoch of a replica's first holder.
const FirstEpoch = 1 << 16

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
