package client

import (
	"context"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/stmt"
)

// KindKilled marks the warning about a program that did not stop in time.
const KindKilled progress.Kind = "killed"

// ExpectStop records that a change of an instance is about to be submitted, for WarnKilled.
func (c *Client) ExpectStop(id string) { c.changedAt.Store(id, time.Now()) }

// WarnKilled warns about each program that did not stop in time and was killed, since this Client
// last changed the instance. The change has happened, so a failed check is not an error.
func (c *Client) WarnKilled(ctx context.Context, i api.Instance) {
	at, _ := c.changedAt.LoadAndDelete(i.ID)
	begun, changed := at.(time.Time)
	if !changed || time.Since(begun) < time.Second { // the shortest STOPTIMEOUT
		return
	}
	ctx, cancel := context.WithTimeout(ctx, HostTimeout)
	defer cancel()
	setting := "STOPTIMEOUT in its Formfile"
	if i.Spec.Env[appinfo.ServiceVariable] != "" {
		setting = "stop_grace_period in its compose file"
	}
	asked := map[stmt.Key]bool{}
	for _, r := range i.Replicas {
		if asked[r.Node] || r.Live == "dead" {
			continue
		}
		asked[r.Node] = true
		node, err := c.APIOf(ctx, r.Node)
		if err == nil {
			err = node.History(ctx, api.HistoryOptions{Instance: i.ID, Since: begun}, func(e history.PastEvent) error {
				if e.Kind == history.KindProgramKilled {
					progress.Warn(ctx, KindKilled, "%s\nhint: to give it more time, raise %s", e.Text, setting)
				}
				return nil
			})
		}
		if err != nil {
			c.cfg.Logger.Debug("cannot ask a node whether it killed a program", "node", r.Node, "err", err)
		}
	}
}
