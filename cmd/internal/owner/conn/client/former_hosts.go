package client

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/stmt"
)

// FormerHosts is what the connected node remembers of the nodes that have lost a part in an instance.
type FormerHosts struct {
	LeftAt       map[stmt.Key]time.Time // when each last lost a replica, a copy or the secrets
	Ran, HadCopy []stmt.Key
	lacksStart   bool // the oldest events are gone
}

// ListFormerHosts reads the connected node's history. A node tells only a key that may read the instance.
func (c *Client) ListFormerHosts(ctx context.Context, id string) (f FormerHosts, err error) {
	f.LeftAt = map[stmt.Key]time.Time{}
	isFirst := true
	err = c.API().History(ctx, api.HistoryOptions{Instance: id, Placement: true}, func(e history.PastEvent) error {
		left := []stmt.Key{e.Node}
		switch e.Kind {
		case history.KindSecretsLeft:
		case history.KindCopyLeft:
			f.HadCopy = append(f.HadCopy, e.Node)
		default:
			left = appinfo.WithoutKeys(e.Before, e.After)
			f.Ran = append(f.Ran, left...)
			f.lacksStart, isFirst = f.lacksStart || isFirst && e.Kind != history.KindReplicaStarted, false
		}
		for _, node := range left {
			f.LeftAt[node] = e.Time
		}
		return nil
	})
	if ExitCode(err) == api.ExitNotAllowed {
		return FormerHosts{lacksStart: true}, nil
	}
	return f, err
}

// listDepartures returns when each node that has had disks of an instance last lost its part in it.
func (c *Client) listDepartures(ctx context.Context, id string) (map[stmt.Key]time.Time, error) {
	f, err := c.ListFormerHosts(ctx, id)
	maps.DeleteFunc(f.LeftAt, func(k stmt.Key, _ time.Time) bool {
		return !slices.Contains(f.Ran, k) && !slices.Contains(f.HadCopy, k)
	})
	return f.LeftAt, err
}

// RemembersAllHosts reports whether the connected node has seen an instance's creation, and has been in touch with its
// peers ever since.
func (c *Client) RemembersAllHosts(ctx context.Context, id string, f FormerHosts) (bool, error) {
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
