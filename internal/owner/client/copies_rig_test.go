package client

import (
	"crypto/ed25519"
	"path/filepath"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// member is a node whose record and claims a test publishes.
type member struct {
	via   *node
	key   stmt.Key
	state *crdt.Replica
}

// join publishes the record of a node; that of n itself for nodeKey. An old node keeps no copies.
func (n *node) join(name string, key ed25519.PrivateKey, old bool) member {
	n.t.Helper()
	m, addrs := member{n, stmt.KeyOf(key), n.state}, n.addrs
	if !key.Equal(nodeKey) {
		addrs = nil // it does not answer the client
		var err error
		m.state, err = crdt.Open(crdt.ReplicaConfig{Dir: filepath.Join(n.dir, name), Key: key, Network: testNet, Engine: crdt.NewModel()})
		must(n.t, err)
		n.t.Cleanup(func() { must(n.t, m.state.Close()) })
	}
	labels := map[string]string{plan.VolumesLabel: plan.VolumesKept}
	if !old {
		labels[plan.CopiesLabel] = plan.CopiesKept
	}
	must(n.t, m.state.SetNode(n.t.Context(), crdt.Node{Name: name, Addrs: addrs, Labels: labels, Total: crdt.Resources{CPUs: 4, Memory: 8 << 30, Disk: 100 << 30}}))
	m.gossip()
	return m
}

func (m member) gossip() {
	if m.state == m.via.state { // it would resend a spec that the client may just have replaced
		return
	}
	_, err := m.via.state.Submit(m.via.t.Context(), m.state.Held()...)
	must(m.via.t, err)
}

// publish replaces the member's register for the first slot of an instance.
func (m member) publish(id string, c crdt.Claim) {
	m.via.t.Helper()
	c.Instance, c.Owner = id, stmt.KeyOf(ownerKey)
	must(m.via.t, m.state.SetClaims(m.via.t.Context(), []crdt.Claim{c}))
	m.gossip()
}

// world is the view, in which the nodes that a test has killed are dead.
func (n *node) world(v *crdt.View) plan.World {
	dead := map[stmt.Key]time.Duration{}
	for key := range n.dead.Range {
		dead[key.(stmt.Key)] = time.Second
	}
	return plan.WorldOf(v, stmt.KeyOf(nodeKey), dead)
}

func (n *node) instance(c *Client, id string) api.Instance {
	n.t.Helper()
	i, err := c.API().Instance(n.t.Context(), id)
	must(n.t, err)
	return i
}

// putDatabase stores a pack with a volume, and with this REPLICATE unless it is "".
func putDatabase(t *testing.T, c *Client, files, replicate string) cid.Cid {
	t.Helper()
	id := putPack(t, c, files)
	must(t, c.WithStore(t.Context(), func(s *store.Store) error {
		root, err := s.Pack(t.Context(), id)
		must(t, err)
		next := *root
		next.Run.Volumes, next.Run.Replicate = []storerun.Volume{{Path: "/data", Bytes: 1 << 30}}, replication(t, replicate)
		id, err = s.PutPack(t.Context(), next, ownerKey)
		return err
	}))
	return id
}

func replication(t *testing.T, text string) (r storerun.Replication) {
	t.Helper()
	if text != "" {
		var err error
		r, err = storerun.ParseReplication(text)
		must(t, err)
	}
	return r
}
