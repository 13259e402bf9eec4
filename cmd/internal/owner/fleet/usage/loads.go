package usage

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/usage/report"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/receipt"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

// loadsTimeout limits the time for one node's loads, or their history.
const loadsTimeout = 30 * time.Second

// NodeLoad is what a replica uses on one node.
type NodeLoad struct {
	Node     stmt.Key `json:"node"`
	NodeName string   `json:"node_name"`
	api.ReplicaLoad
	Asleep bool `json:"asleep,omitempty"` // only for the caller's own replicas
}

// NodeSeries is the history of a replica on one node.
type NodeSeries struct {
	Node     stmt.Key `json:"node"`
	NodeName string   `json:"node_name"`
	api.LoadSeries
}

// Loads is the result of Top or History. Its lists are never nil.
type Loads[T any] struct {
	Host     bool             `json:"host"` // it is the operator's view
	Replicas []T              `json:"replicas"`
	Problems []report.Problem `json:"problems"`
}

// Top returns what replicas use now, the busiest first. It asks the nodes that run them or keep their copies.
func Top(ctx context.Context, c *client.Client, scope Scope) (out Loads[NodeLoad], err error) {
	s, used, err := resolveLoads(ctx, c, scope)
	if err != nil {
		return out, err
	}
	sources := slices.DeleteFunc(s.sources, func(n source) bool {
		return !s.isHost && !used[n.key] || !scope.Node.IsZero() && n.key != scope.Node
	})
	if err := openKeyFor(c, sources); err != nil {
		return out, err
	}
	out.Host = s.isHost
	out.Replicas, out.Problems, err = askAll(ctx, sources, loadsTimeout, func(ctx context.Context, from source, node *api.Client) (found []NodeLoad, _ error) {
		loads, err := node.Loads(ctx, s.options())
		for _, l := range loads {
			if !s.isValid(l.Owner, l.Instance, l.Name, l.Source) || !slices.Contains([]string{api.LoadRunning, api.LoadStandby, api.LoadStored}, l.State) {
				return nil, errInvalidAnswer
			}
			found = append(found, NodeLoad{from.key, from.name, l, s.sleepers[replicaOn{from.key, l.Instance, l.Slot}]})
		}
		return found, err
	})
	out.Problems = append(out.Problems, s.unasked...)
	slices.SortStableFunc(out.Replicas, func(x, y NodeLoad) int {
		return cmp.Or(cmp.Compare(x.State, y.State), -cmp.Compare(x.Load.CPUCores, y.Load.CPUCores), cmp.Compare(x.Name, y.Name), cmp.Compare(x.Slot, y.Slot))
	})
	return out, err
}

// History returns the averages of the replicas' loads during the last length, one for each step. A step of
// 0 gives about 24 of them. History also asks the other live nodes, where a replica may have run before.
func History(ctx context.Context, c *client.Client, scope Scope, length, step time.Duration) (out Loads[NodeSeries], err error) {
	if length < time.Minute || length > api.LoadHistoryLength {
		return out, usererr.Errorf(api.ExitUsage, "nodes keep a history of 1m to 24h, not of %s", length).Hint("for longer periods: {form usage --by day}")
	}
	if step = cmp.Or(step, max(time.Minute, (length/24).Round(time.Minute))); step < 0 || step > api.LoadHistoryLength || step%time.Minute != 0 {
		return out, usererr.Errorf(api.ExitUsage, "the step %s is not a whole number of minutes up to 24h", step)
	}
	s, used, err := resolveLoads(ctx, c, scope)
	if err != nil {
		return out, err
	}
	var sources []source
	for i, n := range s.nodes {
		if s.isHost || used[n.Key] || n.Live != "dead" {
			sources = append(sources, s.sources[i])
		}
	}
	if err := openKeyFor(c, sources); err != nil {
		return out, err
	}
	o := s.options()
	o.Since, o.Step, out.Host = time.Now().Add(-length), step, s.isHost
	out.Replicas, out.Problems, err = askAll(ctx, sources, loadsTimeout, func(ctx context.Context, from source, node *api.Client) (found []NodeSeries, _ error) {
		all, err := node.LoadHistory(ctx, o)
		for _, series := range all {
			if !s.isValid(series.Owner, series.Instance, series.Name, series.Source) {
				return nil, errInvalidAnswer
			}
			found = append(found, NodeSeries{from.key, from.name, series})
		}
		return found, err
	})
	out.Problems = append(out.Problems, s.unasked...)
	slices.SortStableFunc(out.Replicas, func(x, y NodeSeries) int {
		return cmp.Or(cmp.Compare(x.Name, y.Name), cmp.Compare(x.Instance, y.Instance), cmp.Compare(x.Slot, y.Slot))
	})
	return out, err
}

var errInvalidAnswer = errors.New("its answer is invalid")

func (s survey) isValid(owner stmt.Key, instance, name, source string) bool {
	return (s.owner.IsZero() || owner == s.owner) && receipt.Subject{Instance: instance, Name: name, Source: receipt.Source(source)}.Check() == nil
}

func (s survey) options() api.UsageOptions {
	o := api.UsageOptions{Owner: s.owner}
	if s.instance != nil {
		o.Instance = s.instance.ID
	}
	return o
}

type replicaOn struct {
	node     stmt.Key
	instance string
	slot     int
}

// resolveLoads also returns the nodes that have an owner's replicas or their copies.
func resolveLoads(ctx context.Context, c *client.Client, scope Scope) (s survey, used map[stmt.Key]bool, err error) {
	s, notFound, err := resolve(ctx, c, scope)
	if err = cmp.Or(err, notFound); err != nil || s.isHost {
		return s, nil, err
	}
	var instances []api.Instance
	if s.instance != nil {
		instances = append(instances, *s.instance)
	} else {
		instances, err = c.API().Instances(ctx, &s.owner)
	}
	used, s.sleepers = map[stmt.Key]bool{}, map[replicaOn]bool{}
	for _, i := range instances {
		for _, r := range i.Replicas {
			used[r.Node], s.sleepers[replicaOn{r.Node, i.ID, r.Slot}] = true, r.Asleep
			for _, standby := range r.Copies {
				used[standby.Node] = true
			}
		}
	}
	return s, used, err
}
