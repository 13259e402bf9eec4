package main

import (
	"context"
	"net"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/node/turns"
	"github.com/formthefog/formation/internal/protocol/api"
)

const protoTurn = "turn/1"

// openTurns answers other nodes' requests for a turn, and returns the function for api.Config.AwaitTurn.
func (d *formd) openTurns(place api.Placement) func(ctx context.Context, instance string) {
	queue := &turns.Queue{
		Self: d.id.NodeKey(),
		Find: func(instance string) (stmt.Key, string, bool) {
			v := d.state.View()
			spec, _ := v.Instance(instance)
			for _, c := range v.Claims(instance) {
				if place.Live(c.Node) != "dead" {
					return c.Node, api.Revision(spec, v.Secrets(instance)), true
				}
			}
			return stmt.Key{}, "", false
		},
		Dial: d.streams.Dialer(protoTurn),
	}
	d.streams.HandleNodes(protoTurn, func(_ context.Context, from stmt.Key, c net.Conn) {
		if err := queue.Serve(from, c); err != nil {
			d.log.Debug("cannot answer a request for a turn", "peer", from, "err", err)
		}
	})
	return func(ctx context.Context, instance string) {
		if err := queue.Await(ctx, instance); err != nil {
			d.log.Debug("a change goes on without its turn", "instance", instance, "err", err)
		}
	}
}
