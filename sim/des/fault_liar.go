package des

import (
	"bytes"
	"math/rand/v2"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

// Corrupt makes a node a liar from now on. It runs no VMs, makes no plans, and publishes only the
// lies that other methods request. It still answers probes, forwards gossip and synchronises,
// because a silent node would merely be dead.
func (s *Sim) Corrupt(i int) {
	n := s.nodes[i]
	n.isLiar = true
	for _, v := range n.vms { // any order: all of them
		v.run, v.downAt, v.leaseEndsAt = false, 0, 0
	}
	s.Seen["a node lies"]++
}

// Honest returns the nodes that are up and awake and do not lie.
func (s *Sim) Honest() []int {
	return slices.DeleteFunc(s.Reachable(), func(i int) bool { return s.nodes[i].isLiar })
}

// involvesLiar reports whether the sender or the author of a statement is a liar.
func (s *Sim) involvesLiar(from int32, v stmt.Verified) bool {
	i, isNode := s.index[v.Statement().Author]
	return s.nodes[from].isLiar || isNode && s.nodes[i].isLiar
}

func (n *node) sendLie(vs []stmt.Verified, to []int32) {
	if len(vs) == 0 || !n.isUp {
		return
	}
	b := newBatch(vs)
	n.mergeBatch(b)
	n.gossipTo(&b, b.size, to)
}

// registerLie adds a liar's new statements to the pool. An error is a fault of the simulation.
func (n *node) registerLie(vs []stmt.Verified, err error) []stmt.Verified {
	if err != nil {
		n.sim.engineError("liar %v: %v", n, err)
	}
	for _, v := range vs {
		n.sim.pool.addVerified(v)
	}
	return vs
}

// Equivocate makes a liar sign two different node records with the same sequence number, and send
// each to half of its peers.
func (s *Sim) Equivocate(i int, a, b crdt.Resources) {
	n := s.nodes[i]
	node := n.nodeRecord()
	node.Total = a
	one := n.registerLie(n.regs.Node(n.shared.state, node))
	node.Total = b
	other := n.registerLie(crdt.NewRegisters(n.priv, s.network, 0).Node(n.shared.state, node))
	if len(one) == 0 || len(other) == 0 {
		return
	}
	first, second := one[len(one)-1].Statement(), other[len(other)-1].Statement()
	raw, err := stmt.Sign(n.priv, stmt.Statement{
		Kind: second.Kind, Network: s.network, Epoch: first.Epoch, Seq: first.Seq, Body: second.Body,
	})
	var twin stmt.Verified
	if err == nil {
		twin, err = s.pool.verifyOnce(raw)
	}
	if err != nil {
		s.engineError("liar %v: %v", n, err)
		return
	}
	peers := s.routers.Peers(n.i)
	half := len(peers) / 2
	n.sendLie(one, peers[:half])
	n.sendLie([]stmt.Verified{twin}, peers[half:])
	s.Seen["a node equivocated"]++
}

// Boast makes a liar offer more resources than it has.
func (s *Sim) Boast(i int, total crdt.Resources) {
	n := s.nodes[i]
	node := n.nodeRecord()
	node.Total = total
	n.sendLie(n.registerLie(n.regs.Node(n.shared.state, node)), s.routers.Peers(n.i))
	s.Seen["a node boasted"]++
}

// Usurp makes a liar claim these slots as running, with the highest generation.
func (s *Sim) Usurp(i int, slots []plan.Slot) {
	n := s.nodes[i]
	v := n.currentView().view
	var claims []crdt.Claim
	for _, slot := range slots {
		spec, lives := v.Instance(slot.Instance)
		if !lives {
			continue
		}
		c := crdt.Claim{
			Instance: slot.Instance, Owner: spec.Owner, Slot: slot.Slot, Generation: 1, Phase: crdt.ClaimRunning, Ready: true,
			Pack: spec.Pack, Accel: "kvm", SpecGeneration: spec.Generation, StartedAt: wallStart, ReadyAt: wallStart,
		}
		for _, o := range v.Claims(slot.Instance) {
			if o.Slot == slot.Slot && o.Node != n.key {
				c.Generation = max(c.Generation, min(o.Generation+1, crdt.MaxGeneration))
			}
		}
		claims = append(claims, c)
	}
	for vs := range slices.Chunk(n.registerLie(n.regs.Claims(n.shared.state, claims)), gossipBatch) {
		n.sendLie(vs, s.routers.Peers(n.i))
	}
	s.Seen["a node usurped"]++
}

// Replay makes a node resend random statements from its log.
func (s *Sim) Replay(i, count int, rng *rand.Rand) {
	n := s.nodes[i]
	log := n.disk.syncedLog()
	var vs []stmt.Verified
	for range min(count, len(log)) {
		vs = append(vs, log[rng.IntN(len(log))])
	}
	for part := range slices.Chunk(vs, gossipBatch) {
		n.sendLie(part, s.routers.Peers(n.i))
	}
	s.Seen["a node replayed"]++
}

// forged is a message that claims an author who did not sign it.
type forged struct{ raw []byte }

// Forge makes a liar send its peers a forged statement: a real one, with the author's key replaced
// by that of an honest node.
func (s *Sim) Forge(i int, rng *rand.Rand) {
	n := s.nodes[i]
	log := n.disk.syncedLog()
	honest := s.Honest()
	if len(log) == 0 || len(honest) == 0 || !n.isUp {
		return
	}
	victim := s.nodes[honest[rng.IntN(len(honest))]].key
	from := rng.IntN(len(log))
	for k := range log {
		st := log[(from+k)%len(log)].Statement()
		if st.Author == victim || st.Author == s.root {
			continue
		}
		raw := bytes.Replace(st.Raw, st.Author[:], victim[:], 1)
		for _, o := range s.routers.Peers(n.i) {
			s.sendDatagram(Gossip, len(raw), event{kind: evGossip, node: o, from: n.i, a: 1, load: forged{raw}})
		}
		s.Seen["a node forged"]++
		return
	}
}

// receiveForged checks that a forged statement is rejected.
func (n *node) receiveForged(f forged) {
	if v, err := stmt.Check(f.raw, n.sim.network); err == nil || n.sim.cfg.Mutant == SignaturesUnchecked {
		n.sim.reportBroken(Refused, "%v: accepts a forged statement (%v)", n, v.Statement())
	}
	n.sim.Seen["a forged statement was refused"]++
}

// EquivocateOwner makes an owner sign two different changes of an instance with the same device and
// sequence number, and submit them to the nodes i and j.
func (s *Sim) EquivocateOwner(ownerNo, i, j int, id string) {
	o := s.ownerAt(ownerNo)
	twin, err := authors.NewFrom(o.key, s.network, o.raws, authorDraws(s, ownerNo))
	if err != nil {
		s.engineError("owner: %v", err)
		return
	}
	twin.Now = o.author.Now
	for k, a := range []*crdt.Author{o.author, twin} {
		raws, err := a.Set(id, func(spec *appspec.Spec) { spec.Restart += uint64(k) + 1 })
		if err != nil {
			s.engineError("equivocating owner: %v", err)
			return
		}
		s.submitToNode([]int{i, j}[k], raws, "", nil)
	}
	s.Seen["an owner equivocated"]++
}
