// Package entrynodes keeps a device connected to its network for months, while nodes come, go and
// change their addresses. It remembers where the nodes were, and tries those addresses when the
// configured ones do not answer.
//
// Guarantees: it connects only to the given network. In a public or open network it remembers no
// stranger's node, except the configured ones.
//
// Not guaranteed: that it finds a network whose nodes have all changed their addresses while the
// device was off.
package entrynodes

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/owner/agent"
	"github.com/formthefog/formation/internal/owner/swarm"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/store/whole"
)

const (
	maxNodes = 8
	maxAddrs = 32
	// headStart is how long an attempt runs alone before the next address is tried as well.
	headStart = 400 * time.Millisecond
	// learnInterval is the time between two requests for the list of nodes.
	learnInterval = 5 * time.Minute
)

// Config configures a [Swarm].
type Config struct {
	Network stmt.NetworkID
	Socket  string       // of a local formd; may be ""
	Peers   []string     // the configured multiaddrs
	Conn    swarm.Config // Key, Owner and Logger
	File    string       // keeps the addresses over a restart; may be ""
}

// Swarm is an [agent.Swarm] that follows the nodes.
type Swarm struct {
	*swarm.Device
	cfg Config

	mu      sync.Mutex
	known   []string
	conn    *swarm.Conn
	learned time.Time
}

// New returns a Swarm, which connects at its first use.
func New(cfg Config) *Swarm {
	cfg.Conn.Logger = cmp.Or(cfg.Conn.Logger, slog.New(slog.DiscardHandler))
	s := &Swarm{cfg: cfg}
	s.Device = swarm.NewDevice(cfg.Conn.Owner, s.dial)
	if err := jsonfile.ReadIfExists(cfg.File, &s.known); err != nil {
		cfg.Conn.Logger.Warn("cannot read the remembered addresses of nodes", "file", cfg.File, "err", err)
	}
	return s
}

// Encode returns the content of [Config.File].
func Encode(addrs []string) []byte {
	b, _ := json.Marshal(addrs) // strings always encode
	return b
}

// FetchReport implements [agent.Swarm].
func (s *Swarm) FetchReport(ctx context.Context) (agent.NodeReport, error) {
	r, err := s.Device.FetchReport(ctx)
	if err == nil {
		if err := s.learn(ctx); err != nil {
			s.cfg.Conn.Logger.Warn("cannot remember the addresses of the nodes", "err", err)
		}
	}
	return r, err
}

func (s *Swarm) learn(ctx context.Context) error {
	s.mu.Lock()
	conn, due := s.conn, time.Since(s.learned) >= learnInterval
	if due {
		s.learned = time.Now()
	}
	s.mu.Unlock()
	if !due {
		return nil
	}
	addrs, err := List(ctx, conn.API(), s.cfg.Conn.Owner, s.cfg.Peers)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil || len(addrs) == 0 || slices.Equal(addrs, s.known) {
		return err
	}
	if s.known = addrs; s.cfg.File == "" {
		return nil
	}
	return whole.Write(s.cfg.File, Encode(addrs), 0o600)
}

// List asks a node for the addresses that an owner's device should remember, the best first.
func List(ctx context.Context, node *api.Client, owner stmt.Key, configured []string) ([]string, error) {
	self, err := node.Node(ctx)
	if err != nil {
		return nil, err
	}
	nodes, err := node.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	return chooseAddrs(self.Network, nodes, owner, configured), nil
}

func chooseAddrs(network api.Network, nodes []api.Node, owner stmt.Key, configured []string) (addrs []string) {
	isOwn := func(n api.Node) bool {
		return n.Self || n.Operator == owner || slices.ContainsFunc(configured, func(a string) bool { return strings.HasSuffix(a, "/p2p/"+n.Key.String()) })
	}
	rank := func(n api.Node) int {
		switch {
		case n.Live == "dead":
			return 2
		case isOwn(n):
			return 0
		}
		return 1
	}
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n api.Node) bool { return (network.Public || network.Open) && !isOwn(n) })
	slices.SortFunc(nodes, func(a, b api.Node) int { return cmp.Or(rank(a)-rank(b), a.Key.Compare(b.Key)) })
	nodes = nodes[:min(len(nodes), maxNodes)]
	for turn := range maxAddrs { // in turns, so that no node's addresses crowd out another's
		for _, n := range nodes {
			if all := loopbackLast(n.Addrs); turn < len(all) && len(addrs) < maxAddrs {
				addrs = append(addrs, all[turn])
			}
		}
	}
	return addrs
}

func loopbackLast(addrs []string) []string {
	var far, near []string
	for _, a := range addrs {
		if strings.HasPrefix(a, "/ip4/127.") || strings.HasPrefix(a, "/ip6/::1/") {
			near = append(near, a)
		} else {
			far = append(far, a)
		}
	}
	return append(far, near...)
}

func (s *Swarm) dial(ctx context.Context) (*swarm.Conn, error) {
	var routes []swarm.Route
	if s.cfg.Socket != "" {
		routes = append(routes, swarm.Route{Socket: s.cfg.Socket})
	}
	s.mu.Lock()
	addrs := lists.Unique(slices.Concat(s.cfg.Peers, s.known))
	s.mu.Unlock()
	for _, a := range addrs {
		routes = append(routes, swarm.Route{Peers: []string{a}})
	}
	conn, errs := s.dialFirst(ctx, routes)
	if conn == nil {
		if i := slices.IndexFunc(errs, func(err error) bool { return errors.Is(err, p2p.ErrRefused) }); i >= 0 {
			return nil, errs[i]
		}
		if len(errs) == 1 {
			return nil, errs[0]
		}
		return nil, &swarm.UnreachableError{Peers: addrs, Err: errors.Join(errs...)}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.conn, s.learned = conn, time.Time{}
	return conn, nil
}

// dialFirst returns the first connection that succeeds, or else the error of each route.
func (s *Swarm) dialFirst(ctx context.Context, routes []swarm.Route) (first *swarm.Conn, errs []error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		conn *swarm.Conn
		err  error
	}
	results := make(chan result)
	for running := 0; running > 0 || len(routes) > 0; {
		var next <-chan time.Time
		if len(routes) > 0 {
			go func(r swarm.Route) {
				conn, err := s.dialRoute(ctx, r)
				results <- result{conn, err}
			}(routes[0])
			running, routes, next = running+1, routes[1:], time.After(headStart)
		}
		select {
		case <-next:
		case r := <-results:
			switch running--; {
			case r.err != nil:
				errs = append(errs, r.err)
			case first == nil:
				first = r.conn
				cancel()
			default:
				errs = append(errs, r.conn.Close())
			}
		}
		if ctx.Err() != nil {
			routes = nil
		}
	}
	return first, errs
}

func (s *Swarm) dialRoute(ctx context.Context, r swarm.Route) (*swarm.Conn, error) {
	conn, err := r.Dial(ctx, s.cfg.Conn, nil) // a route with one way has nothing to note
	if err != nil {
		return nil, err
	}
	id, err := conn.Network(ctx)
	if err == nil && id != s.cfg.Network {
		err = fmt.Errorf("%w: a node is now in network %s", swarm.ErrNetwork, id.Short())
	}
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}
