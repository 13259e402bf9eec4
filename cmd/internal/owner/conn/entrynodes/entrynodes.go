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
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/meshagent"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/internal/whole"
)

// learnInterval is the time between two requests for the list of nodes.
const learnInterval = 5 * time.Minute

// Config configures a [Swarm].
type Config struct {
	Network stmt.NetworkID
	Socket  string       // of a local formd; may be ""
	Peers   []string     // the configured multiaddrs
	Conn    swarm.Config // Key, Owner and Logger
	File    string       // keeps the addresses over a restart; may be ""
}

// Swarm is a [meshagent.Swarm] that follows the nodes.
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

// FetchReport implements [meshagent.Swarm].
func (s *Swarm) FetchReport(ctx context.Context) (meshagent.NodeReport, error) {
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
	addrs, err := swarm.ListEntries(ctx, conn.API(), s.cfg.Conn.Owner, s.cfg.Peers)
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

func (s *Swarm) dial(ctx context.Context) (*swarm.Conn, error) {
	s.mu.Lock()
	route := swarm.Route{Socket: s.cfg.Socket, Peers: slices.Concat(s.cfg.Peers, s.known)}
	s.mu.Unlock()
	conn, err := s.dialRoute(ctx, route)
	if errors.Is(err, swarm.ErrNetwork) && route.Socket != "" && len(route.Peers) > 0 {
		conn, err = s.dialRoute(ctx, swarm.Route{Peers: route.Peers})
	}
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.conn, s.learned = conn, time.Time{}
	return conn, nil
}

func (s *Swarm) dialRoute(ctx context.Context, r swarm.Route) (*swarm.Conn, error) {
	conn, err := r.Dial(ctx, s.cfg.Conn, func(string, ...any) {})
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
