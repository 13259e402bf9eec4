package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/wakeup"
)

// A twin is another host that runs with this node's key, usually from a copy of --data. Package
// crdt detects it and decides which of the two continues. The other one leaves the network.

// errKeyUsedTwice is the refusal that a node sends after it has yielded to its twin.
var errKeyUsedTwice = errors.New("the host that answers is a copy with the same node key and has left the network; the original keeps running")

// leftToTwin is the reason for dropping peers after this node has yielded.
const leftToTwin = "another host keeps running with this node's key, so this host has left the network"

// answerTimeout is how long a node that yielded tries to notify its twin before it disconnects.
const answerTimeout = 5 * time.Second

// twinState is the part of *crdt.Replica that reports twins.
type twinState interface {
	View() *crdt.View
	Twin() string
	YieldedToTwin() <-chan struct{}
}

// leaveToTwin ends all connections once this node has yielded, because traffic to its key is meant
// for the twin. Admission refuses new connections.
func (d *formd) leaveToTwin(ctx context.Context) {
	select {
	case <-ctx.Done():
		return
	case <-d.state.YieldedToTwin():
	}
	actx, cancel := context.WithTimeout(ctx, answerTimeout)
	if err := d.state.AnswerTwin(actx); err != nil {
		d.log.Warn("cannot notify the other host that runs with this node's key", "err", err)
	}
	cancel()
	d.admission.answeredTwin.Store(true)
	for _, p := range d.node.PeerInfo() {
		if err := d.node.Drop(p.ID, leftToTwin); err != nil {
			d.log.Warn("cannot disconnect a peer yet", "peer", p.ID, "err", err)
		}
	}
}

const twinCheckInterval = 5 * time.Second

// clearResolvedTwin clears the twin alarm once the other host has joined with its own key.
// Following the alarm's advice would then destroy a healthy node.
func (d *formd) clearResolvedTwin(ctx context.Context) {
	for range wakeup.Every(ctx, twinCheckInterval) {
		if at := d.state.Twin(); at != "" && hasOwnKey(d.state.View().Nodes(), d.id.nodeKey(), at, d.isAlive) {
			d.log.Info("the other host that ran with this node's key now has its own key", "address", displayAddr(at))
			d.state.ForgetTwin()
		}
	}
}

func (d *formd) isAlive(k stmt.Key) bool { return d.prober.Live(k) == "alive" }

func twinMetric(s twinState) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "formd_key_used_twice", Help: "1 if another host runs with this node's key. The host that keeps running reports 1 until 15 minutes after the last sign of the other. The host that stopped making decisions reports 1 until formd restarts.",
	}, func() float64 {
		if s.Twin() != "" {
			return 1
		}
		return 0
	})
}

// hasOwnKey reports whether a live node with a different key has the twin's address. That host has
// been cleaned, and cleaning it again would destroy a healthy node.
func hasOwnKey(nodes []crdt.Node, key stmt.Key, at string, alive func(stmt.Key) bool) bool {
	at, _, _ = strings.Cut(at, "/p2p/")
	return at != "" && slices.ContainsFunc(nodes, func(n crdt.Node) bool {
		return n.Key != key && alive(n.Key) && slices.ContainsFunc(n.Addrs, func(a string) bool {
			a, _, _ = strings.Cut(a, "/p2p/")
			return a == at
		})
	})
}

// twinChecks reports this node's twin, or else the twins of other nodes.
func twinChecks(s twinState, self stmt.Key, dead map[stmt.Key]time.Duration) (out []api.Check) {
	const name = "node key"
	answers := func(k stmt.Key) bool { _, away := dead[k]; return !away }
	nodes := s.View().Nodes()
	if at := s.Twin(); at != "" && (wakeup.IsClosed(s.YieldedToTwin()) || !hasOwnKey(nodes, self, at, answers)) {
		c := api.Check{
			Name: name, State: "fail", Detail: fmt.Sprintf("another host runs with this node's key, at %s; this host keeps running", displayAddr(at)),
			Fix: "on the other host: stop formd, run formd guests stop to end its VMs, then give it an empty --data and its own ticket. This check passes 15 minutes after the last sign of that host",
		}
		if wakeup.IsClosed(s.YieldedToTwin()) {
			c.Detail = fmt.Sprintf("another host keeps running with this node's key, at %s; this host has left the network and makes no decisions", displayAddr(at))
			c.Fix = "on this host: stop formd, run formd guests stop to end its VMs, then give it an empty --data and its own ticket. " +
				"Or, to keep this host: stop formd and its VMs on the other host in the same way, and restart formd here"
		}
		return []api.Check{c}
	}
	for _, n := range nodes {
		if n.Twin == "" || n.Key == self || hasOwnKey(nodes, n.Key, n.Twin, answers) {
			continue
		}
		at := "?"
		if len(n.Addrs) > 0 {
			at = n.Addrs[0]
		}
		out = append(out, api.Check{
			Name: name, State: "warn", Detail: fmt.Sprintf("two hosts run with the key of %s: the one at %s keeps running, and the second is at %s", s.View().ShowNode(n.Key), displayAddr(at), displayAddr(n.Twin)),
			Fix: api.TwinFix,
		})
	}
	return out
}

func displayAddr(addr string) string {
	addr, _, _ = strings.Cut(addr, "/p2p/")
	return cmp.Or(strings.TrimPrefix(addr, "?"), "an unknown address")
}
