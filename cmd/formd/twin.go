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

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// Another machine may run with this node's key, from a copy of --data. Package crdt
// notices, and says which of the two goes on; the other leaves the network.

// errKeyUsedTwice is what others are told who connect to a node that gave way.
var errKeyUsedTwice = errors.New("the machine that answers is a second one with this key, and has left the network; the first one goes on")

// leftToTwin is why a node that gave way cuts others off.
const leftToTwin = "another machine runs with this node's key, and goes on: this one has left the network"

// answerTimeout is for how long a node that gave way tries to tell the other machine of
// itself, before it ends its connections.
const answerTimeout = 5 * time.Second

// keyState is what *crdt.Replica knows of it.
type keyState interface {
	View() *crdt.View
	Twin() string
	GaveWay() <-chan struct{}
}

func done(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// leaveToTwin ends all connections once this node has given way: what others send to
// its key is for the other machine. Admission refuses new ones.
func (d *formd) leaveToTwin(ctx context.Context) {
	select {
	case <-ctx.Done():
		return
	case <-d.state.GaveWay():
	}
	actx, cancel := context.WithTimeout(ctx, answerTimeout)
	if err := d.state.AnswerTwin(actx); err != nil {
		d.log.Warn("the other machine with this node's key may not know of this one", "err", err)
	}
	cancel()
	d.admission.answeredTwin.Store(true)
	for _, p := range d.node.PeerInfo() {
		if err := d.node.Drop(p.ID, leftToTwin); err != nil {
			d.log.Warn("a peer is not cut off yet", "peer", p.ID, "err", err)
		}
	}
}

// twinEvery is how often a node looks whether the other machine with its key has got one of
// its own.
const twinEvery = 5 * time.Second

// forgetCleaned ends the alarm about a copy of this node once its machine has joined with a
// key of its own: the alarm's advice would end a healthy node.
func (d *formd) forgetCleaned(ctx context.Context) {
	tick := time.NewTicker(twinEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if at := d.state.Twin(); at != "" && hasOwnKey(d.state.View().Nodes(), d.id.self(), at, d.hears) {
			d.log.Info("the other machine with this node's key has one of its own now", "address", place(at))
			d.state.ForgetTwin()
		}
	}
}

// hears says whether a node answers now.
func (d *formd) hears(k stmt.Key) bool { return d.prober.Live(k) == "alive" }

// keyFigure is 1 while another machine is known to run with this node's key.
func keyFigure(s keyState) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "formd_key_used_twice", Help: "1 from when another machine runs with this node's key: on the one that goes on, until a quarter of an hour after its last sign; on the one that decides nothing for it, until formd is restarted.",
	}, func() float64 {
		if s.Twin() != "" {
			return 1
		}
		return 0
	})
}

// hasOwnKey says whether the machine at a copy's address has got a key of its own since: a
// node that is alive has that address. To clean it once more would end a healthy node.
func hasOwnKey(nodes []crdt.Node, key stmt.Key, at string, alive func(stmt.Key) bool) bool {
	at, _, _ = strings.Cut(at, "/p2p/")
	return at != "" && slices.ContainsFunc(nodes, func(n crdt.Node) bool {
		return n.Key != key && alive(n.Key) && slices.ContainsFunc(n.Addrs, func(a string) bool {
			a, _, _ = strings.Cut(a, "/p2p/")
			return a == at
		})
	})
}

// keyChecks names the nodes whose key two machines run with, this one first. dead are the
// nodes that do not answer.
func keyChecks(s keyState, self stmt.Key, dead map[stmt.Key]time.Duration) (out []api.Check) {
	const name = "node key"
	answers := func(k stmt.Key) bool { _, away := dead[k]; return !away }
	nodes := s.View().Nodes()
	if at := s.Twin(); at != "" && (done(s.GaveWay()) || !hasOwnKey(nodes, self, at, answers)) {
		c := api.Check{
			Name: name, State: "fail", Detail: fmt.Sprintf("another machine runs with this node's key, at %s; this one goes on", place(at)),
			Fix: "on the other machine: stop formd, then run formd guests stop, as its machines run on otherwise; then give it an empty --data and a ticket of its own. This check passes a quarter of an hour after the last sign of it",
		}
		if done(s.GaveWay()) {
			c.Detail = fmt.Sprintf("another machine runs with this node's key, at %s, and goes on: this one has left the network and decides nothing", place(at))
			c.Fix = "on this machine: stop formd, then run formd guests stop, as its machines run on otherwise; then give it an empty --data and a ticket of its own. " +
				"Or, to go on here: stop formd and its machines on the other one in the same way, and restart formd on this one"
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
			Name: name, State: "warn", Detail: fmt.Sprintf("two machines run with the key of %s: at %s, which goes on, and at %s", s.View().ShowNode(n.Key), place(at), place(n.Twin)),
			Fix: "its operator stops formd on the second, runs formd guests stop there, and gives it an empty --data and a ticket of its own",
		})
	}
	return out
}

// place is an address for people.
func place(addr string) string {
	addr, _, _ = strings.Cut(addr, "/p2p/")
	return cmp.Or(strings.TrimPrefix(addr, "?"), "an address that is not known")
}
