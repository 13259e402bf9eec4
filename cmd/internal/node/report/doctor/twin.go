package doctor

import (
	"fmt"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/membership"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

// twinState is the part of *statesync.Replica that reports twins.
type twinState interface {
	View() *crdt.View
	Twin() string
	YieldedToTwin() <-chan struct{}
}

// twinChecks reports this node's twin, or else the twins of other nodes.
func twinChecks(s twinState, self stmt.Key, dead map[stmt.Key]time.Duration) (out []api.Check) {
	const name = "node key"
	answers := func(k stmt.Key) bool { _, away := dead[k]; return !away }
	nodes := s.View().Nodes()
	if at := s.Twin(); at != "" && (wakeup.IsClosed(s.YieldedToTwin()) || !membership.HasOwnKey(nodes, self, at, answers)) {
		c := api.Check{
			Name: name, State: "fail", Detail: fmt.Sprintf("another host runs with this node's key, at %s; this host keeps running", membership.DisplayAddr(at)),
			Fix: "on the other host: stop formd, run formd guests stop to end its VMs, then give it an empty --data and its own ticket. This check passes 15 minutes after the last sign of that host",
		}
		if wakeup.IsClosed(s.YieldedToTwin()) {
			c.Detail = fmt.Sprintf("another host keeps running with this node's key, at %s; this host has left the network and makes no decisions",
				membership.DisplayAddr(at))
			c.Fix = "on this host: stop formd, run formd guests stop to end its VMs, then give it an empty --data and its own ticket. " +
				"Or, to keep this host: stop formd and its VMs on the other host in the same way, and restart formd here"
		}
		return []api.Check{c}
	}
	for _, n := range nodes {
		if n.Twin == "" || n.Key == self || membership.HasOwnKey(nodes, n.Key, n.Twin, answers) {
			continue
		}
		at := "?"
		if len(n.Addrs) > 0 {
			at = n.Addrs[0]
		}
		out = append(out, api.Check{
			Name: name, State: "warn",
			Detail: fmt.Sprintf("two hosts run with the key of %s: the one at %s keeps running, and the second is at %s",
				s.View().ShowNode(n.Key), membership.DisplayAddr(at), membership.DisplayAddr(n.Twin)),
			Fix: api.TwinFix,
		})
	}
	return out
}
