package readers

import (
	"context"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// SecretKeepers are the nodes that get an instance's secrets from other nodes, without being their
// recipients (decision 10). No node proves that it has a secret, so each node that asks for one counts.
type SecretKeepers struct {
	claiming []stmt.Key             // by their own statements, these run a replica or keep a copy
	reported []stmt.Key             // the same, by the word of the connected node
	standbys []stmt.Key             // are next in line for a single replica
	leftAt   map[stmt.Key]time.Time // when a node last lost its part, as far as the connected node remembers
}

// Of returns the sorted nodes that have a secret's present value, or have had it.
func (k SecretKeepers) Of(s api.Secret) []stmt.Key {
	nodes := slices.Clone(s.Nodes)
	if len(s.Nodes) > 0 { // otherwise no node can pass it on
		nodes = slices.Concat(nodes, k.claiming, k.reported, k.standbys)
	}
	for node := range k.leftAt {
		if k.leftAfter(node, s.SetAt) {
			nodes = append(nodes, node)
		}
	}
	slices.SortFunc(nodes, stmt.Key.Compare)
	return slices.Compact(nodes)
}

// leftAfter compares the clocks of two machines, the connected node's and the owner's.
func (k SecretKeepers) leftAfter(node stmt.Key, setAt time.Time) bool {
	left, known := k.leftAt[node]
	return known && !left.Before(setAt)
}

// FindSecretKeepers finds the nodes to which an instance's secrets are passed on.
func FindSecretKeepers(ctx context.Context, c *client.Client, i api.Instance) (SecretKeepers, error) {
	v, err := c.OwnerView(ctx, i.Owner)
	if err != nil {
		return SecretKeepers{}, err
	}
	spec, exists := v.Instance(i.ID)
	if !exists {
		return SecretKeepers{}, client.ExplainSignError("read "+i.Name, i.Name, crdt.ErrNotFound)
	}
	f, err := loadNodeFacts(ctx, c, v, spec, i)
	return f.findKeepers(), err
}

func (f nodeFacts) findKeepers() SecretKeepers {
	if len(f.secrets) == 0 {
		return SecretKeepers{}
	}
	k, spec := SecretKeepers{leftAt: f.former.LeftAt}, f.hosts.Spec
	var waiting []stmt.Key // a running replica waits only for newer values
	for _, c := range slices.Concat(f.signed.Claims(spec.ID), f.listCopies()) {
		if c.Why().Code == codes.AwaitsSecrets && c.Phase != crdt.ClaimRunning {
			waiting = append(waiting, c.Node)
		} else if c.Owner == spec.Owner {
			k.claiming = append(k.claiming, c.Node)
		}
	}
	k.reported = appinfo.WithoutKeys(appinfo.PresentHosts(f.reported), waiting)
	k.standbys = appinfo.WithoutKeys(f.listStandbys(), slices.Concat(waiting, k.claiming, k.reported))
	return k
}

// listStandbys ranks the nodes as they do themselves. It adds the standbys that have died or are draining, because
// those have fetched the secrets before.
func (f nodeFacts) listStandbys() []stmt.Key {
	spec := f.hosts.Spec
	now := world.World{
		Claims: map[string][]crdt.Claim{spec.ID: f.signed.Claims(spec.ID)}, Copies: map[string][]crdt.Claim{spec.ID: f.signed.Copies(spec.ID)},
		Dead: map[stmt.Key]time.Duration{},
	}
	isHost := map[stmt.Key]bool{}
	now.MayRun = func(_ *appspec.Spec, node stmt.Key) bool { return isHost[node] }
	before := now
	before.Dead = nil
	for _, n := range slices.SortedFunc(slices.Values(f.hosts.Nodes), func(a, b api.Node) int { return a.Key.Compare(b.Key) }) {
		record := crdt.Node{
			Key: n.Key, Name: n.Name, Addrs: n.Addrs, Total: crdt.Resources{CPUs: n.CPUs, Memory: n.Memory, Disk: n.Disk},
			Labels: n.Labels, Region: n.Region, Version: n.Version, Accel: n.Accel, Operator: n.Operator, Named: n.Operators,
		}
		before.Nodes = append(before.Nodes, record)
		record.Draining = n.Draining
		now.Nodes = append(now.Nodes, record)
		isHost[n.Key] = f.hosts.Allows(n) || slices.Contains(spec.Leaving, n.Key)
		if n.Live == "dead" {
			now.Dead[n.Key] = 0
		}
	}
	return slices.Concat(now.Standbys(&spec), before.Standbys(&spec))
}
