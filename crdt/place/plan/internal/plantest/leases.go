package plantest

import (
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/lease"
	"github.com/formthefog/formation/crdt/lease/leasing"
)

var LeaseTimes = lease.Times{Lease: 12 * time.Second, Margin: 2 * time.Second}

// leaseDriver votes and holds leases for a node, with the real code. Its messages take no time, and
// reach the nodes that the node reaches.
type leaseDriver struct {
	voter  *lease.Voter
	Tenant *leasing.Manager
	until  map[string]time.Duration // by VM ID: the deadline that each shim received
}

func (c *Cluster) LeaseDriverOf(n *SimNode) *leaseDriver {
	if c.leaseDrivers == nil {
		c.leaseDrivers = map[int]*leaseDriver{}
	}
	b := c.leaseDrivers[n.ID]
	if b == nil {
		// The voter has been running for a long time.
		v := lease.NewVoter(LeaseTimes, "boot", Epoch, &lease.Memory{Boot: "boot"})
		b = &leaseDriver{voter: v, Tenant: leasing.NewManager(LeaseTimes, n.Key), until: map[string]time.Duration{}}
		c.leaseDrivers[n.ID] = b
	}
	return b
}

func (c *Cluster) MayRun(n *SimNode, id string, vm *simVM) bool {
	return !vm.leased || Epoch+c.Now < c.LeaseDriverOf(n).until[id]
}

func (c *Cluster) leases(n *SimNode) map[string]leasing.Status {
	return c.LeaseDriverOf(n).Tenant.Status(Epoch + c.Now)
}

// stepLeases does for one node what the real driver does.
func (c *Cluster) stepLeases(n *SimNode, want []leasing.Lease) {
	b := c.LeaseDriverOf(n)
	b.Tenant.Want(want)
	vms := map[string]leasing.VM{}
	for id, vm := range n.Vms {
		vms[id] = leasing.VM{IsLeased: vm.leased, HeldUntil: b.until[id], Stopped: !vm.Run}
	}
	for news := true; news; {
		out := b.Tenant.Step(Epoch+c.Now, vms, func() uint64 { return uint64(c.Now) })
		news = c.sendRequests(n, out.Asks)
		for _, e := range out.Tell {
			b.until[e.VM] = max(b.until[e.VM], e.Until)
			b.Tenant.Told(e)
		}
	}
	maps.DeleteFunc(b.until, func(id string, _ time.Duration) bool { return n.Vms[id] == nil || !n.Vms[id].Run })
}

func (c *Cluster) sendRequests(n *SimNode, asks []lease.Ask) (news bool) {
	for len(asks) > 0 {
		a := asks[0]
		asks = asks[1:]
		i := slices.IndexFunc(c.Nodes, func(o *SimNode) bool { return o.Key == a.To })
		if i < 0 || c.Nodes[i] != n && !c.reach(n, c.Nodes[i]) {
			continue
		}
		more, further := c.LeaseDriverOf(n).Tenant.Answer(Epoch+c.Now, a, c.answerRequest(c.Nodes[i], n, a.Request))
		asks, news = append(asks, more...), news || further
	}
	return news
}

// answerRequest answers from the voter's own state, as the real driver does.
func (c *Cluster) answerRequest(voter, from *SimNode, r lease.Request) lease.Answer {
	s, ok := c.Specs[r.Instance]
	if !ok || !slices.Contains(s.Voters, voter.Key) || r.Set != lease.SetOf(s.Term, s.Voters) {
		return lease.Answer{Reason: "not a voter"}
	}
	known, claims := uint64(0), false
	for _, cl := range c.World(voter).Claims[r.Instance] {
		if cl.Slot != 0 || cl.Phase == crdt.ClaimFailed {
			continue
		}
		known = max(known, cl.Generation)
		if cl.Node == from.Key {
			r.Generation, claims = cl.Generation, true
		}
	}
	if !claims && !r.Release {
		return lease.Answer{Reason: "no claim"}
	}
	a, _ := c.LeaseDriverOf(voter).voter.Ask(Epoch+c.Now, r, known)
	return a
}
