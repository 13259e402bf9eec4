package des

import (
	"encoding/base32"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/lease"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/sim/chance"
)

// perOwner is the number of initial instances per owner, at most.
const perOwner = 128

// Workload is what runs from the start: Instances instances of Replicas replicas, each on the nodes
// that rank first for it.
type Workload struct {
	Instances, Replicas int
	// Partition is the contract of all instances, and Voters the number of random voters of each.
	Partition string
	Voters    int
	// Replicate is the mode in which standbys copy all instances; "": none. See Config.KeepsCopies.
	Replicate string
	// The size of one replica. Zero means the default of package place.
	VCPU   int
	Memory uint64
}

// PackName returns the CID of the n-th pack.
func PackName(n int) string {
	cid := append([]byte{1, 0x71, 0x12, 0x20}, make([]byte, 32)...) // v1, DAG-CBOR, SHA-256
	binary.BigEndian.PutUint64(cid[4:], uint64(n))
	return "b" + base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding).EncodeToString(cid)
}

// Boot starts all nodes with the same state: they are members, have published their records, and
// run w. Errors appear in Bad. If the run is cut meanwhile, only some nodes may be up.
func (s *Sim) Boot(w Workload) {
	add := func(raw []byte, err error) {
		if err == nil {
			var v stmt.Verified
			if v, err = s.pool.verifyOnce(raw); err == nil {
				s.genesis = append(s.genesis, v)
				return
			}
		}
		s.engineError("genesis: %v", err)
	}
	for i, n := range s.nodes {
		add(stmt.SignMember(s.rootKey, s.network, stmt.MemberBody{Key: n.key, Role: stmt.RoleNode}, nil, 0, uint64(i)))
		s.members[s.genesis[len(s.genesis)-1].Statement().ID] = n.key
	}
	add(stmt.SignMember(s.rootKey, s.network, stmt.MemberBody{Role: stmt.RoleOwner, AnyOwner: true}, nil, 1, 1))
	for i := range w.Instances {
		if s.Stopped() {
			return
		}
		o := s.ownerAt(i / perOwner)
		_, raws, err := o.author.Create(s.workloadSpec(w, i))
		o.raws = append(o.raws, raws...)
		if err != nil {
			s.engineError("genesis: %v", err)
		}
		for _, raw := range raws {
			add(raw, nil)
		}
	}
	s.indexContracts()
	s.placeWorkload()
	h := s.pool.acquireState(s.genesis)
	h.users = 0
	for _, n := range s.nodes {
		if s.Stopped() {
			return
		}
		n.disk.votes.memory = &lease.Memory{Boot: n.bootID()} // a voter that has been up for long
		if n.isAbsent {
			continue
		}
		n.shared = h
		h.users++
		n.disk.base = s.genesis
		n.startDaemon(true)
		if len(s.nodes) >= shareFrom && n.i%planSample != 0 && w.Replicate == "" {
			// It already runs what it would plan, so skip its first plan. A sample of nodes
			// verifies that.
			in := n.planInput()
			n.updateInterest(in.World, n.currentInputs(&in))
		}
	}
}

func (s *Sim) workloadSpec(w Workload, i int) appspec.Spec {
	out := appspec.Spec{
		Name: fmt.Sprint("app-", i), Replicas: w.Replicas,
		Pack: PackName(i + 1), VCPU: w.VCPU, MemoryBytes: w.Memory, Partition: w.Partition,
		Phase: appspec.PhaseRunning,
	}
	if out.Replicate = w.Replicate; out.HasCopies() {
		out.Labels = map[string]string{nodelabel.Copies: nodelabel.CopiesKept}
	}
	rng := chance.Stream(s.cfg.Seed, useVoters, uint64(i))
	for _, v := range rng.Perm(len(s.nodes)) {
		if len(out.Voters) < w.Voters && !s.nodes[v].isAbsent {
			out.Voters = append(out.Voters, s.nodes[v].key)
		}
	}
	return out
}

// placeWorkload adds each node's record and its claims on the slots that it ranks first for.
func (s *Sim) placeWorkload() {
	h := s.pool.acquireState(s.genesis)
	view := h.state.View()
	there := slices.DeleteFunc(slices.Clone(s.nodes), func(n *node) bool { return n.isAbsent })
	slices.SortFunc(there, func(a, b *node) int { return a.key.Compare(b.key) })
	nodes := make([]crdt.Node, len(there))
	for i, n := range there {
		nodes[i] = crdt.Node{Key: n.key, Total: s.cfg.Node, Labels: s.nodeLabels(n.i), Region: s.Region(int(n.i))}
	}
	field := s.ranks.Field(nodes) // also fills the cache for later plans
	claims := map[int32][]crdt.Claim{}
	free := make([]crdt.Resources, len(s.nodes))
	for i := range free {
		free[i] = s.cfg.Node
	}
	for _, spec := range view.Instances() {
		if s.Stopped() {
			break
		}
		slot, r := 0, place.Need(spec)
		for at := range field.Order(spec, anyNode) {
			if slot >= activeReplicas(spec) {
				break
			}
			n := there[at]
			if f := &free[n.i]; f.CPUs*world.CPUOvercommit >= r.CPUs && f.Memory >= r.Memory && f.Disk >= r.Disk {
				f.Memory, f.Disk = f.Memory-r.Memory, f.Disk-r.Disk
				claims[n.i] = append(claims[n.i], n.addRunningReplica(spec, slot))
				slot++
			}
		}
		placeSpares(spec, field, there)
	}
	for _, n := range s.nodes {
		if n.isAbsent {
			continue
		}
		if s.Stopped() {
			break
		}
		n.regs = crdt.NewRegisters(n.priv, s.network, 0)
		n.regs.SetRunID(n.runID())
		node, err := n.regs.Node(h.state, n.nodeRecord())
		if err == nil {
			var vs []stmt.Verified
			vs, err = n.regs.Claims(h.state, claims[n.i])
			node = append(node, vs...)
		}
		if err != nil {
			s.engineError("genesis: %v", err)
		}
		for _, v := range node {
			s.pool.addVerified(v)
			s.genesis = append(s.genesis, v)
		}
		n.disk.epoch = n.regs.Epoch()
	}
	s.pool.releaseState(h)
}

func activeReplicas(spec appspec.Spec) int {
	if spec.Partition == appspec.PartitionFence {
		return 1
	}
	return spec.Replicas
}

func placeSpares(spec appspec.Spec, field *place.Field, there []*node) {
	left := min(spec.Replicas, len(there)-spec.Replicas)
	for at := range field.Order(spec, anyNode) {
		if left <= 0 {
			return
		}
		if n := there[at]; n.packs[spec.Pack] == nil {
			n.addPack(spec.Pack)
			left--
		}
	}
}

func anyNode(int) bool { return true }

// addRunningReplica starts n with a running replica, and returns its claim.
func (n *node) addRunningReplica(spec appspec.Spec, slot int) crdt.Claim {
	v := &vm{owner: spec.Owner, run: true, pauseDelay: n.drawPauseDelay(),
		ID: appspec.VMID(spec.ID, slot), Slot: plan.Slot{Instance: spec.ID, Slot: slot}, Pack: spec.Pack, Run: true,
		Incarnation: appspec.Incarnation(&spec, spec.Pack), Restart: spec.RestartToken(),
		Leased: spec.Partition == appspec.PartitionFence, Copied: spec.HasCopies()}
	if v.Copied {
		v.upAt = never // until its node has begun the first record
	}
	n.vms[v.ID] = v
	n.addPack(spec.Pack)
	return crdt.Claim{
		Instance: spec.ID, Owner: spec.Owner, Slot: slot, Generation: 1, Phase: crdt.ClaimRunning, Ready: true,
		Pack: spec.Pack, Accel: "kvm", SpecGeneration: spec.Generation, StartedAt: wallStart, ReadyAt: wallStart,
	}
}
