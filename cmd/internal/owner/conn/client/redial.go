package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	// A Redialer asks its node this often whether it still answers, and waits this long for the answer.
	probePause   = 2 * time.Second
	probeTimeout = 10 * time.Second
	// sparesAge is how often it reads the addresses of the other nodes.
	sparesAge = 10 * time.Second
)

// Lender gives each call a Client. A Redialer is one, and a Client lends itself.
type Lender interface {
	Use(context.Context, func(*Client) error) error
}

// Use implements [Lender].
func (c *Client) Use(_ context.Context, f func(*Client) error) error { return f(c) }

// Redialer gives a Client to a front end that runs for hours. When the client's node stops
// answering, the Redialer connects again: by the configured route, or to another node that it has
// heard of. It never changes to another network. It is safe for concurrent use, and the caller must
// close it.
type Redialer struct {
	cfg      Config
	lifetime context.Context
	end      context.CancelFunc
	watching sync.WaitGroup
	turn     chan struct{} // held while the fields below are used, also during a dial

	present *connection // may be nil
	network stmt.NetworkID
	spares  []string
}

// connection is a Client that is closed once it is lost and unused.
type connection struct {
	*Client
	users sync.WaitGroup
	lost  context.Context
	probe chan struct{} // asks for a probe at once
}

// NewRedialer returns a Redialer that connects at its first use.
func NewRedialer(cfg Config) *Redialer {
	r := &Redialer{cfg: cfg, turn: make(chan struct{}, 1)}
	r.lifetime, r.end = context.WithCancel(context.Background())
	return r
}

// Use calls f once with a connected Client, which f must not keep.
func (r *Redialer) Use(ctx context.Context, f func(*Client) error) error {
	return r.use(ctx, func(c *connection) error { return f(c.Client) })
}

// UseUntilLost is Use for a function that follows the swarm. Its context ends when the client's node
// stops answering, and the error then has the exit code api.ExitUnreachable.
func (r *Redialer) UseUntilLost(ctx context.Context, f func(context.Context, *Client) error) error {
	return r.use(ctx, func(c *connection) error {
		inner, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(c.lost, cancel)()
		err := f(inner, c.Client)
		if err != nil && ctx.Err() == nil && c.lost.Err() != nil {
			return usererr.Errorf(api.ExitUnreachable, "the connection to the node has ended").Hint("run {form doctor} to look for the cause")
		}
		return err
	})
}

// Close waits for all calls of Use, and closes the connection.
func (r *Redialer) Close() {
	r.end()
	r.turn <- struct{}{} // a dial in progress may still start a watcher
	<-r.turn
	r.watching.Wait()
}

func (r *Redialer) use(ctx context.Context, f func(*connection) error) error {
	c, err := r.acquire(ctx)
	if err != nil {
		return err
	}
	defer c.users.Done()
	if err = f(c); err != nil && ExitCode(err) == api.ExitUnreachable {
		wakeup.Send(c.probe)
	}
	return err
}

func (r *Redialer) acquire(ctx context.Context) (*connection, error) {
	if !wakeup.Put(ctx, r.turn, struct{}{}) {
		return nil, ctx.Err()
	}
	defer func() { <-r.turn }()
	if err := r.lifetime.Err(); err != nil {
		return nil, err
	}
	if r.present == nil {
		c, err := r.dial(ctx)
		if err != nil {
			return nil, err
		}
		lost, lose := context.WithCancel(r.lifetime)
		conn := &connection{Client: c, lost: lost, probe: make(chan struct{}, 1)}
		r.present = conn
		r.watching.Go(func() {
			r.watch(conn)
			r.turn <- struct{}{}
			r.present = nil
			<-r.turn
			lose()
			conn.users.Wait()
			if err := conn.Close(); err != nil {
				conn.cfg.Logger.Debug("close a lost connection", "err", err)
			}
		})
	}
	r.present.users.Add(1)
	return r.present, nil
}

func (r *Redialer) dial(ctx context.Context) (*Client, error) {
	cfg := r.cfg
	cfg.Route.NoNetwork = cfg.Route.NoNetwork && r.network == stmt.NetworkID{}
	c, err := Dial(ctx, cfg)
	if err != nil && len(r.spares) > 0 && !r.cfg.Keyless && ctx.Err() == nil {
		other := r.cfg
		other.Route.Socket, other.Route.Peers = "", r.spares
		if spare, spareErr := Dial(ctx, other); spareErr == nil { // otherwise the error of the user's own route helps more
			c, err = spare, nil
		}
	}
	if err != nil {
		return nil, err
	}
	id, err := c.Network(ctx)
	if err == nil && r.network != (stmt.NetworkID{}) && id != r.network {
		err = fmt.Errorf("%w: the node is now in network %s, and no longer in %s", swarm.ErrNetwork, id.Short(), r.network.Short())
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	r.network = id
	return c, nil
}

// watch returns when c should no longer be used.
func (r *Redialer) watch(c *connection) {
	var sparesAt time.Time
	for {
		ctx, cancel := context.WithTimeout(r.lifetime, probeTimeout)
		_, err := c.API().Health(ctx)
		useSocket := err == nil && !c.IsLocal() && socketAnswers(ctx, r.cfg.Route.Socket) // an operator's verbs need it
		if err == nil && time.Since(sparesAt) > sparesAge && r.rememberSpares(ctx, c.Client) {
			sparesAt = time.Now()
		}
		cancel()
		if err != nil || useSocket {
			return
		}
		if !wakeup.WaitEither(r.lifetime, c.probe, time.After(probePause)) {
			return
		}
	}
}

func socketAnswers(ctx context.Context, socket string) bool {
	if socket == "" {
		return false
	}
	local := api.NewClient(api.UnixDialer(socket))
	defer local.Close()
	_, err := local.Health(ctx)
	return err == nil
}

// rememberSpares reports whether the node has answered.
func (r *Redialer) rememberSpares(ctx context.Context, c *Client) bool {
	spares, err := swarm.ListEntries(ctx, c.API(), r.cfg.Route.Owner, r.cfg.Route.Peers)
	if err != nil {
		c.cfg.Logger.Debug("list the nodes to connect to next", "err", err)
		return false
	}
	r.turn <- struct{}{}
	r.spares = spares
	<-r.turn
	return true
}
