// Package console serves the web console on the user's own machine, where it signs with the user's key.
//
// Guarantees: it listens only on loopback. One check of access stands before every route. A caller without a
// token gets the page's own files, and nothing about the swarm. A token comes only from a link,
// and a link works once. The console sets no cookie, and its page can load nothing from elsewhere.
//
// Not guaranteed: protection from programs of the same user, from root, or from the browser's extensions.
package console

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/pages/app"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/pages/appdata"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/pages/deploying"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/pages/nodes"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/pages/swarm"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/web"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// Swarm gives each call its client. *client.Redialer implements it.
type Swarm interface {
	Use(context.Context, func(*client.Client) error) error
	UseUntilLost(context.Context, func(context.Context, *client.Client) error) error
}

// Config has the settings of a Console.
type Config struct {
	Listen    string // HOST:PORT on loopback; port 0 chooses one
	Swarm     Swarm
	Routes    []route.Route // see [Pages]
	Flags     []Flag        // of form ui; the pages add them to the commands that they show
	ReadOnly  bool
	LockAfter time.Duration // without input from the user; 0 means never
	Logger    *slog.Logger
}

// Console is the server of one run of form ui.
type Console struct {
	cfg       Config
	listener  net.Listener
	host      string // the only Host header that it answers
	files     *web.Files
	sessions  *sessions
	abandoned abandoned
	shared    map[string]*sharedStream // by the name of the route
	table     map[string]endpoint      // by path
	lifetime  context.Context          // of Run
	serving   sync.WaitGroup           // requests; http.Server does not wait for WebSockets
}

// New opens the console's port. The caller must call Run, which closes it.
func New(cfg Config) (*Console, error) {
	files, err := web.Load()
	if err != nil {
		return nil, err
	}
	listener, host, err := listen(cfg.Listen)
	if err != nil {
		return nil, err
	}
	c := &Console{cfg: cfg, listener: listener, host: host, files: files, sessions: newSessions(cfg.LockAfter)}
	c.shared = map[string]*sharedStream{}
	for _, r := range cfg.Routes {
		if r.Shared {
			c.shared[r.Name] = newSharedStream(r)
		}
	}
	c.table = c.routeTable()
	return c, nil
}

func listen(address string) (_ net.Listener, host string, err error) {
	name, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, "", usererr.Errorf(api.ExitUsage, "--listen: %q is not an address with a port", address).Hint("for example: {form ui --listen 127.0.0.1:8700}")
	}
	if name == "" || name == "localhost" { // a browser may resolve localhost to ::1, where another user could listen
		name = "127.0.0.1"
	}
	ip, err := netip.ParseAddr(name)
	if err != nil || !ip.IsLoopback() {
		return nil, "", usererr.Errorf(api.ExitUsage, "--listen: %s is not a loopback address, and the console signs with your key", name).
			Hint("from another machine, use a tunnel: ssh -t -L 8700:127.0.0.1:8700 %s {form ui --listen 127.0.0.1:8700}", name)
	}
	l, err := net.Listen("tcp", net.JoinHostPort(ip.String(), port))
	if err != nil {
		return nil, "", usererr.Errorf(api.ExitFailed, "--listen: %w", err).Hint("without --listen, {form ui} chooses a free port")
	}
	return l, strings.TrimSuffix(l.Addr().String(), ":80"), nil // browsers omit that port
}

// NewLink returns a link that opens the console once, within [LinkLifetime]. It opens the page of
// the instance app, or the overview if app is "".
func (c *Console) NewLink(app string) string {
	fragment := "code=" + c.sessions.newCode()
	if app != "" {
		fragment += "&app=" + url.QueryEscape(app)
	}
	return "http://" + c.host + "/#" + fragment
}

// Run serves until ctx ends. It then interrupts the actions that still run, and waits for them.
func (c *Console) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	c.lifetime = ctx
	for _, s := range c.shared {
		c.serving.Go(func() { c.runShared(ctx, s) })
	}
	server := &http.Server{
		Handler: http.HandlerFunc(c.checkAccess), BaseContext: func(net.Listener) context.Context { return ctx },
		ReadHeaderTimeout: 10 * time.Second, IdleTimeout: time.Minute, MaxHeaderBytes: 256 << 10, // other local servers' cookies arrive here too
		ErrorLog: slog.NewLogLogger(c.cfg.Logger.Handler(), slog.LevelDebug),
		ConnState: func(_ net.Conn, state http.ConnState) {
			switch state {
			case http.StateNew:
				c.serving.Add(1)
			case http.StateHijacked, http.StateClosed:
				c.serving.Done()
			}
		},
	}
	context.AfterFunc(ctx, func() {
		if err := server.Close(); err != nil {
			c.cfg.Logger.Debug("close the console's port", "err", err)
		}
	})
	err := server.Serve(c.listener)
	cancel()
	c.serving.Wait()
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// Pages returns the routes of all pages.
func Pages(m route.Machine) []route.Route {
	return slices.Concat(swarm.Routes(m), app.Routes(m), appdata.Routes(m), deploying.Routes(m), nodes.Routes(m))
}
