package main

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"charm.land/huh/v2"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/download"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/cmd/internal/protocol/wellknown"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/store"
)

// app is the state of one run of form. All commands share it.
type app struct {
	p      *cli.Printer
	stdin  io.Reader
	stdout io.Writer
	stderr io.Writer
	getenv func(string) string
	flags  globalFlags

	args          []string // the command line
	command       string   // such as "form pack build"; "" until it is known
	parsed        bool     // the command line was accepted, so later errors are not usage errors
	openedKey     ed25519.PrivateKey
	typedPassword string                // set if the user typed the key's password
	overdueStep   string                // see withTimeout
	via           via                   // --via of the commands that connect to guests
	store         *client.Store         // nil until it is needed
	client        *client.Client        // nil before the first connection
	nodeNames     func(stmt.Key) string // nil before the first connection
	failedConnect error                 // of a caller that went on without the swarm; the next one gets it without a second wait

	assumeYes bool // use the defaults instead of asking
}

type globalFlags struct {
	api     string
	peers   []string
	to      []string // more peers, from form ship
	ticket  string
	config  string
	json    bool
	quiet   bool
	debug   bool
	timeout time.Duration
}

func (a *app) isInteractive() bool { return cli.IsTerminal(a.stdin) && a.p.HasTerminal() }

func (a *app) kitDir() kit.Dir {
	return kit.DefaultDir(cmp.Or(a.flags.config, a.getenv("FORM_CONFIG")), a.getenv)
}

// loadKit returns the kit's configuration, or the zero value if there is no kit.
func (a *app) loadKit() (kit.Config, error) {
	c, err := kit.Load(a.kitDir())
	if errors.Is(err, kit.ErrNoKit) {
		return kit.Config{}, nil
	}
	return c, err
}

func (a *app) logger() *slog.Logger {
	if !a.flags.debug {
		return slog.New(slog.DiscardHandler)
	}
	return slog.New(slog.NewTextHandler(a.p.MessageWriter(), &slog.HandlerOptions{Level: slog.LevelDebug}))
}

// ticketText returns the ticket or address from --ticket, FORM_TICKET or the kit, and which it is from.
func (a *app) ticketText(c kit.Config) (from, text string) {
	from, text = "--ticket", a.flags.ticket
	if text == "" {
		from, text = "FORM_TICKET", a.getenv("FORM_TICKET")
	}
	if text == "" {
		from, text = a.kitDir().File(), c.Ticket
	}
	return from, text
}

// findTicket returns the ticket that ticketText names, or nil if there is none.
func (a *app) findTicket(c kit.Config) (*stmt.Ticket, error) {
	from, text := a.ticketText(c)
	if text == "" {
		return nil, nil
	}
	if address, ok := wellknown.ParseAddress(text); ok {
		return a.ticketAt(address)
	}
	t, err := stmt.ParseTicket(text)
	if err != nil {
		return nil, usererr.Errorf(api.ExitUsage, "ticket from %s: %w", from, err).
			Hint("to get a ticket, run this on a node that has the root key: {form member invite}")
	}
	return &t, nil
}

// inviteExpiry returns the time until which an owner can join with the ticket. It returns the zero
// time for a ticket without an invite, as in an open network, and an error if the invite has
// expired.
func inviteExpiry(t *stmt.Ticket) (time.Time, error) {
	if len(t.Invite) == 0 {
		return time.Time{}, nil
	}
	raw, err := t.Join(t.Root, stmt.RoleOwner, time.Now())
	if err != nil {
		return time.Time{}, err
	}
	m, err := stmt.CheckMember(raw, t.Network(), t.Root)
	if err != nil {
		return time.Time{}, err
	}
	return time.Unix(m.Expires, 0), nil
}

// chooseRoute decides how to reach the swarm. In order of precedence: --peer, --api, FORM_API,
// FORM_PEER, the kit's socket or the default socket, and last the peers of the kit and the ticket.
func (a *app) chooseRoute(k kit.Config, t *stmt.Ticket) (socket string, peers []string, err error) {
	if given := slices.Concat(a.flags.peers, a.flags.to); len(given) > 0 {
		return "", given, nil
	}
	if s := cmp.Or(a.flags.api, a.getenv("FORM_API")); s != "" {
		if err := checkAPI(s); err != nil {
			return "", nil, err
		}
		return strings.TrimPrefix(s, "unix://"), nil, nil
	}
	if p := a.getenv("FORM_PEER"); p != "" {
		return "", strings.Fields(p), nil
	}
	peers = append(peers, k.Hosts...)
	if t != nil {
		peers = append(peers, t.Bootstrap...)
	}
	if k.API != "" {
		return strings.TrimPrefix(k.API, "unix://"), peers, nil
	}
	socket = config.DefaultSocket(config.HostEnv())
	if _, err := os.Stat(socket); err != nil && len(peers) > 0 {
		return "", peers, nil
	}
	return socket, peers, nil
}

func (a *app) findRoute() (w swarm.Route, err error) {
	k, err := a.loadKit()
	if err != nil {
		return w, err
	}
	if w.Ticket, err = a.findTicket(k); err != nil {
		return w, err
	}
	if w.Socket, w.Peers, err = a.chooseRoute(k, w.Ticket); err != nil {
		return w, err
	}
	w.Peers, w.Ticket, err = expandTickets(w.Peers, w.Ticket)
	w.NoNetwork = w.Ticket == nil && len(w.Peers) == 0 && cmp.Or(a.flags.api, a.getenv("FORM_API"), k.API) == ""
	w.IsExact = len(a.flags.peers)+len(a.flags.to) > 0 || cmp.Or(a.flags.api, a.getenv("FORM_API"), a.getenv("FORM_PEER")) != ""
	return w, err
}

// connect returns the client of this run of form. It connects at the first call; run closes it.
func (a *app) connect(ctx context.Context) (*client.Client, error) {
	if a.client != nil {
		return a.client, nil
	}
	if err := a.failedConnect; err != nil {
		a.failedConnect = nil
		return nil, err
	}
	c, err := a.dial(ctx)
	if code := client.ExitCode(err); code == api.ExitUnreachable || errors.Is(err, p2p.ErrRefused) || errors.Is(err, swarm.ErrNetwork) {
		if k, kerr := a.loadKit(); kerr == nil && a.renewTicket(ctx, k) {
			return a.dial(ctx)
		}
	}
	return c, err
}

func (a *app) dial(ctx context.Context) (*client.Client, error) {
	route, err := a.findRoute()
	if err != nil {
		return nil, err
	}
	c, err := a.dialRoute(ctx, route)
	if err == nil {
		a.client, a.nodeNames = c, func(k stmt.Key) string { return c.NodeName(ctx, k) }
	}
	return c, err
}

// dialRoute returns a client that the caller must close.
func (a *app) dialRoute(ctx context.Context, route swarm.Route) (*client.Client, error) {
	cfg, err := a.clientConfig(route)
	if err != nil {
		return nil, err
	}
	return client.Dial(ctx, cfg)
}

// newRedialer returns the connection of a command that serves for hours. The caller must close it.
// The key is opened now, because nobody could type its password later.
func (a *app) newRedialer(plainStatus bool) (*client.Redialer, error) {
	route, err := a.findRoute()
	if err != nil {
		return nil, err
	}
	cfg, err := a.clientConfig(route)
	if err != nil {
		return nil, err
	}
	if !cfg.Keyless {
		key, err := a.openKey()
		if err != nil {
			return nil, err
		}
		cfg.Key, cfg.PublicKey, cfg.KeyNeedsPrompt = func() (ed25519.PrivateKey, error) { return key, nil }, nil, nil
		cfg.KnownKey = stmt.KeyOf(key)
	}
	cfg.PlainStatus = plainStatus
	return client.NewRedialer(cfg), nil
}

// withFollower calls f with a connection that goes on through another node when its own stops answering. Unlike
// newRedialer it opens the key only if needed, because a node's local socket serves some followers without it.
func (a *app) withFollower(f func(*client.Redialer) error) error {
	route, err := a.findRoute()
	if err != nil {
		return err
	}
	cfg, err := a.clientConfig(route)
	if err != nil {
		return err
	}
	swarm := client.NewRedialer(cfg)
	defer swarm.Close()
	return f(swarm)
}

// commandsForAnyNode also work through a node that is too old for all other commands, because they lead to its upgrade.
var commandsForAnyNode = []string{"form doctor", "form node ls", "form node add", "form node upgrade", "form node forget", "form node rm"}

func (a *app) clientConfig(route swarm.Route) (none client.Config, err error) {
	actsFor, err := a.ownerFromEnv()
	if err != nil {
		return none, err
	}
	k, err := a.loadKit()
	if err != nil {
		return none, err
	}
	hosts, err := a.defaultHosts(k)
	if err != nil {
		return none, err
	}
	if !a.hasNoKitOrKey() {
		route.KnownDir, route.Owner = a.kitDir().Nodes(), cmp.Or(actsFor, a.knownKey(k))
	}
	return client.Config{
		AnyProtocol: slices.Contains(commandsForAnyNode, a.command),
		Route:       route, Hosts: hosts, Key: a.openKey, KnownKey: a.knownKey(k), PublicKey: a.ownKey,
		ActsFor: actsFor, Keyless: a.hasNoKitOrKey(), KeyNeedsPrompt: a.keyNeedsPrompt,
		SSHKeys: a.readKitSSHKeys, Store: a.packStore(), Logger: a.logger(), ConfidentialDir: a.kitDir().Confidential(),
		InvitesDir: a.kitDir().Invites(), CacheDir: a.kitDir().Cache, Mirrors: a.getenv(packer.MirrorsVariable),
		Insecure: a.getenv(packer.InsecureVariable), Publishers: k.BasePublishers,
		Release: download.Own(a.getenv, a.kitDir().Cache), NoLocalBuilder: a.getenv(packer.OnNodeVariable) != "", QuotasDir: a.kitDir().Quotas(),
	}, nil
}

func (a *app) withSwarm(ctx context.Context, f func(*client.Client) error) error {
	c, err := a.connect(ctx)
	if err != nil {
		return err
	}
	return f(c)
}

func (a *app) packStore() *client.Store {
	if a.store == nil {
		a.store = &client.Store{Dir: a.kitDir().Store(), Logger: a.logger()}
	}
	return a.store
}

func (a *app) withStore(ctx context.Context, f func(*store.Store) error) error {
	return a.packStore().Use(ctx, f)
}

func (a *app) withStoreAndSwarm(ctx context.Context, f func(*store.Store, *client.Client) error) error {
	return a.withStore(ctx, func(s *store.Store) error {
		return a.withSwarm(ctx, func(c *client.Client) error { return f(s, c) })
	})
}

// expandTickets replaces each ticket among peers with the addresses in it.
func expandTickets(peers []string, t *stmt.Ticket) ([]string, *stmt.Ticket, error) {
	var out []string
	for _, p := range peers {
		switch {
		case strings.HasPrefix(p, "/"):
			out = append(out, p)
		case stmt.HasTicketPrefix(p):
			pt, err := stmt.ParseTicket(p)
			if err != nil {
				return nil, nil, usererr.Errorf(api.ExitUsage, "--peer: %w", err)
			}
			if len(pt.Bootstrap) == 0 {
				return nil, nil, usererr.Errorf(api.ExitUsage, "--peer: the ticket contains no address").
					Hint("pass a node's multiaddr with --peer, and the ticket with --ticket")
			}
			t, out = &pt, append(out, pt.Bootstrap...)
		default:
			return nil, nil, usererr.Errorf(api.ExitUsage, "--peer: %q is neither a multiaddr (/ip4/…/p2p/12D3Koo…) nor a ticket (form1…)", p).
				Hint("formd prints its multiaddr when it is ready; {form node status} also shows it")
		}
	}
	return out, t, nil
}

// withInstance connects, resolves arg to an instance and calls f.
func (a *app) withInstance(ctx context.Context, arg string, f func(*client.Client, api.Instance, client.Ref) error) error {
	h, err := client.ParseRef(arg)
	if err != nil {
		return err
	}
	return a.withSwarm(ctx, func(c *client.Client) error {
		i, h, err := c.Find(ctx, h)
		if err != nil {
			return err
		}
		return f(c, i, h)
	})
}

// withWholeInstance is withInstance for commands that act on all replicas. It refuses a replica or
// a user in arg, which the command would ignore.
func (a *app) withWholeInstance(ctx context.Context, arg string, f func(*client.Client, api.Instance) error) error {
	if _, err := client.ParseWholeRef(arg); err != nil {
		return err
	}
	return a.withInstance(ctx, arg, func(c *client.Client, i api.Instance, h client.Ref) error {
		if err := h.RequireWhole(); err != nil {
			return err
		}
		return f(c, i)
	})
}

// closeKeepingError closes c, and stores the error in *err unless that is set already.
func closeKeepingError(c io.Closer, err *error) {
	if e := c.Close(); e != nil && *err == nil {
		*err = e
	}
}

// confirm asks the question in title. It returns true without asking if yes is set or there is no
// terminal.
func (a *app) confirm(ctx context.Context, title, do, leave string, yes bool) (bool, error) {
	if !a.asks(yes) {
		return true, nil
	}
	q := huh.NewForm(huh.NewGroup(huh.NewConfirm().Title(title).Affirmative(do).Negative(leave).Value(&yes)))
	if err := a.runWizard(ctx, q); err != nil {
		return false, err
	}
	if !yes {
		a.p.Note("nothing was done")
	}
	return yes, nil
}

// confirmLoss is confirm for a change that loses the data of replicas as a side effect, and cannot be undone. Without a
// terminal, it needs --yes.
func (a *app) confirmLoss(ctx context.Context, replicas []string, title, do, leave string, yes bool) (bool, error) {
	if len(replicas) > 0 && !yes && !a.isInteractive() {
		return false, usererr.Errorf(api.ExitFailed, "%s would start empty, because no other node has the data; nothing was changed", strings.Join(replicas, ", ")).
			Hint("to keep the data, move the replicas first, or give them a backup with {form restore}").
			Hint("to give the data up, add --yes")
	}
	return a.confirm(ctx, title, do, leave, yes)
}

// asks reports whether confirm would put its question. yes is the flag --yes.
func (a *app) asks(yes bool) bool { return !yes && a.isInteractive() }
