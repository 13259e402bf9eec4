package client

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/history"
)

// formerHosts is what the connected node remembers of the nodes that have lost a part in an instance.
type formerHosts struct {
	leftAt       map[stmt.Key]time.Time // when each last lost a replica, a copy or the secrets
	ran, hadCopy []stmt.Key
	lacksStart   bool // the oldest events are gone
}

// listFormerHosts reads the connected node's history. An older node remembers none, and a node tells only a key that
// may read the instance.
func (c *Client) listFormerHosts(ctx context.Context, id string) (f formerHosts, err error) {
	if has, err := c.API().Supports(ctx, plan.FeatureOverview); err != nil || !has {
		return formerHosts{lacksStart: true}, err
	}
	f.leftAt = map[stmt.Key]time.Time{}
	isFirst := true
	err = c.API().History(ctx, api.HistoryOptions{Instance: id, Placement: true}, func(e history.PastEvent) error {
		left := []stmt.Key{e.Node}
		switch e.Kind {
		case history.KindSecretsLeft:
		case history.KindCopyLeft:
			f.hadCopy = append(f.hadCopy, e.Node)
		default:
			left = withoutKeys(e.Before, e.After)
			f.ran = append(f.ran, left...)
			f.lacksStart, isFirst = f.lacksStart || isFirst && e.Kind != history.KindReplicaStarted, false
		}
		for _, node := range left {
			f.leftAt[node] = e.Time
		}
		return nil
	})
	if ExitCode(err) == api.ExitNotAllowed {
		return formerHosts{lacksStart: true}, nil
	}
	return f, err
}

// listDepartures returns when each node that has had disks of an instance last lost its part in it.
func (c *Client) listDepartures(ctx context.Context, id string) (map[stmt.Key]time.Time, error) {
	f, err := c.listFormerHosts(ctx, id)
	maps.DeleteFunc(f.leftAt, func(k stmt.Key, _ time.Time) bool {
		return !slices.Contains(f.ran, k) && !slices.Contains(f.hadCopy, k)
	})
	return f.leftAt, err
}

// remembersAllHosts reports whether the connected node has seen an instance's creation, and has been in touch with its
// peers ever since.
func (c *Client) remembersAllHosts(ctx context.Context, id string, f formerHosts) (bool, error) {
	if f.lacksStart {
		return false, nil
	}
	var created time.Time
	err := c.API().History(ctx, api.HistoryOptions{Instance: id}, func(e history.PastEvent) error {
		if e.Kind == history.KindInstanceCreated && created.IsZero() {
			created = e.Time
		}
		return nil
	})
	if err != nil || created.IsZero() {
		return false, err
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return false, err
	}
	wasAway := false
	err = c.API().History(ctx, api.HistoryOptions{Node: self.Node.Key, Since: created}, func(e history.PastEvent) error {
		// The request has only whole seconds.
		wasAway = wasAway || e.Time.After(created) && slices.Contains([]string{history.KindFormdStarted, history.KindSynchronised}, e.Kind)
		return nil
	})
	return !wasAway, err
}
