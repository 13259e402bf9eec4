package servers

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/fleet/rootshell"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// recoveryLimit is how long apps may take to be as well as before a node's upgrade.
const recoveryLimit = 5 * time.Minute

// ListServers returns the servers of all nodes that the kit's key operates. It fails if the book lacks one.
func (l Laptop) ListServers(ctx context.Context) (targets []rootshell.Target, err error) {
	entries, err := l.Book.load()
	if err != nil {
		return nil, err
	}
	c, err := l.Kit.Dial(ctx, nil)
	if err != nil {
		return nil, err
	}
	defer closeClient(c)
	key, err := c.Key()
	if err != nil {
		return nil, err
	}
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return nil, err
	}
	slices.SortFunc(nodes, func(a, b api.Node) int { return cmp.Compare(a.Name, b.Name) })
	var unknown []string
	for _, n := range nodes {
		if e, ok := lists.Find(entries, func(e bookEntry) bool { return e.Node == n.Key }); ok {
			targets = append(targets, e.SSH)
		} else if slices.Contains(n.Operators, stmt.KeyOf(key)) {
			unknown = append(unknown, c.NodeName(ctx, n.Key))
		}
	}
	if len(unknown) > 0 || len(targets) == 0 {
		return nil, usererr.Errorf(api.ExitNotFound, "this machine does not know how to log in to %s; nothing was changed",
			cmp.Or(strings.Join(unknown, ", "), "any node")).
			Hint("name the servers once, as in: {form node upgrade root@203.0.113.7 admin@web2}")
	}
	return targets, nil
}

// PlanUpgrade is PlanAdd for a server that must be a node of the network already. pack is AddRequest.Package.
func (l Laptop) PlanUpgrade(ctx context.Context, target rootshell.Target, pack string) (*AddPlan, error) {
	p, err := l.PlanAdd(ctx, AddRequest{Target: target, Package: pack, isUpgrade: true})
	if err == nil && p.isNew {
		p.Close()
		return nil, refuse(target.Host, "has no node of this network").Hint("to make it one: {form node add %s}", target)
	}
	return p, err
}

// ApplyUpgrade is Apply, and then waits until the owner's apps are as well as before. The next node may then go down.
func (p *AddPlan) ApplyUpgrade(ctx context.Context) (done Added, err error) {
	var before []api.Instance
	if p.swarm != nil {
		if before, err = p.swarm.API().Instances(ctx, &p.owner); err != nil {
			return done, err
		}
	}
	if done, err = p.Apply(ctx); err != nil {
		return done, err
	}
	step := progress.Start(ctx, KindServer, "waiting for the apps and their copies")
	defer step.Done()
	worse := ""
	isWell, err := poll(ctx, recoveryLimit, func() (bool, error) {
		now, err := p.swarm.API().Instances(ctx, &p.owner)
		name := findWorse(before, now)
		if name != "" && name != worse {
			worse = name
			step.Title("waiting for the replicas and copies of " + name) // a time-out repeats the title
		}
		return name == "", err
	})
	if err == nil && !isWell {
		err = usererr.Errorf(api.ExitTimeout, "%s is upgraded, but %s has fewer ready replicas or copies than before", done.Name, worse).
			Hint("to see why: {form explain %s}", worse)
	}
	return done, err
}

// findWorse returns the name of an instance that has lost a ready replica or a copy in step, or "". It skips those that
// their owner has changed.
func findWorse(before, now []api.Instance) string {
	health := func(i api.Instance) int {
		return lists.Count(i.Replicas, func(r api.Replica) bool { return r.Ready }) + lists.Sum(i.Protection, func(p api.Protection) int { return p.InStep })
	}
	earlier := map[string]api.Instance{}
	for _, i := range before {
		earlier[i.ID] = i
	}
	worse, _ := lists.Find(now, func(i api.Instance) bool {
		return i.Generation == earlier[i.ID].Generation && health(i) < health(earlier[i.ID])
	})
	return worse.Name
}
