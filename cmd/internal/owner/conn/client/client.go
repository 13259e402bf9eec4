// Package client is one owner's connection to a swarm. It finds instances and nodes, verifies specs, and watches for
// changes. The verbs are functions over a [Client], in the packages beside this one: ship, await, secrets and others.
//
// Guarantees, also of those packages: a Client is safe for concurrent use. A call reads no environment variable, does
// not depend on the working directory, and never prints or asks. It reports its progress to the observer in its
// context; see package progress. [Explain] turns every error into a text, hints and an exit code.
//
// Not guaranteed: that texts stay the same. Decide by exit codes and by the kinds of events.
package client

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"log/slog"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ipfs/boxo/blockstore"
	"github.com/ipfs/go-datastore"

	"github.com/formthefog/formation/cmd/internal/owner/conn/download"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

// Config has the settings of a Client.
type Config struct {
	Route swarm.Route
	// AnyProtocol lets Dial accept a node of any version, for the verbs that list, upgrade and remove nodes.
	AnyProtocol bool
	// Key opens the caller's private key. It is called when the key is first needed, and only once.
	Key func() (ed25519.PrivateKey, error)
	// PublicKey returns the caller's public key without opening the private one. It may be nil.
	PublicKey func() (stmt.Key, error)
	// KnownKey is the public half of Key, if that is known without a password. It may be zero.
	KnownKey stmt.Key
	// ActsFor is the owner that a device key acts for. It is zero if Key is the owner's key.
	ActsFor stmt.Key
	// Keyless says that the caller has no key. On a node's socket it can still read all instances.
	Keyless bool
	// KeyNeedsPrompt reports whether Key would ask for a password, which a status must not cause. It may be nil.
	KeyNeedsPrompt func() bool
	// SSHKeys returns further keys that may log in to every instance that is shipped. It may be nil.
	// The owner has deleted the removed ones from that list.
	SSHKeys func() (listed, removed []string, err error)
	// Hosts are those of new instances whose request names none. It may be nil.
	Hosts Hosts
	// Store has the caller's packs. Verbs that send or fetch a pack need it.
	Store  *Store
	Logger *slog.Logger // may be nil
	// ConfidentialDir remembers the caller's confidential instances; see grant.Memory. It may be "".
	ConfidentialDir string
	// InvitesDir remembers the invites that the caller signs as a network's founder. It may be "".
	InvitesDir string
	// QuotasDir remembers the limits of owners beyond their removal. It may be "".
	QuotasDir string

	// PlainStatus words a failure in messages as its reason alone, instead of the status that scripts expect.
	PlainStatus bool

	// For [packs.NewPacker]:
	CacheDir       string            // "" means a folder beside the store
	Mirrors        string            // see packer.MirrorsVariable
	Insecure       string            // see packer.InsecureVariable
	Release        *download.Release // may be nil
	NoLocalBuilder bool              // see packer.OnNodeVariable
	Publishers     []string          // keys whose names of bases count, besides those of the ticket
}

// Client acts for one owner, over one connection to a swarm. The caller must close it.
type Client struct {
	*swarm.Conn
	cfg Config

	keyMu  sync.Mutex // also keeps cfg.Key and cfg.PublicKey from running at once
	key    ed25519.PrivateKey
	keyErr error

	streams    atomic.Int32 // of events, for waits
	logStreams sync.Map     // by node: an *atomic.Int32 with the number of followed logs
	offers     sync.Map     // by packOffer
	changedAt  sync.Map     // time.Time by instance ID; see ExpectStop
	signed     sync.Map     // SignedChange by instance ID
	packSentAt sync.Map     // time.Time by CID: when a node last received the pack from this client
	refusedAt  sync.Map     // seenRefusal by instance ID

	memory          grant.Memory
	specs           sync.Map // verified appspec.Spec by instance ID
	queries         sync.Map // query by the ID of an instance that a node has offered without its spec
	toldUnprotected sync.Map // by instance ID
	readLocks       sync.Map // by instance ID and pack; see LearnLocks

	states sync.Map // by reflect.Type; see State

	namesMu sync.Mutex
	names   crdt.NodeNames
	namesAt time.Time
}

// Dial connects to a swarm. The error wraps ErrOutdated if the node is below nodelabel.ProtocolFloor.
func Dial(ctx context.Context, cfg Config) (_ *Client, err error) {
	step := progress.Start(ctx, KindConnect, "connecting")
	defer step.Done()
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	c := &Client{cfg: cfg, memory: grant.Memory{Dir: cfg.ConfidentialDir}}
	conn := swarm.Config{Key: c.Key, Owner: cfg.ActsFor, NameKey: c.nameKey, Logger: cfg.Logger}
	if cfg.Store != nil {
		served := servedBlocks{blockstore.NewBlockstore(datastore.NewNullDatastore()), cfg.Store}
		conn.Blocks, conn.Source, conn.MayGet = served, served, c.mayGet
	}
	c.Conn, err = cfg.Route.Dial(ctx, conn, func(format string, args ...any) { progress.Note(ctx, KindConnect, format, args...) })
	if err != nil {
		return nil, err
	}
	if cfg.AnyProtocol {
		return c, nil
	}
	if err := c.checkEntryFloor(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// Key returns the caller's private key.
func (c *Client) Key() (ed25519.PrivateKey, error) {
	c.keyMu.Lock()
	defer c.keyMu.Unlock()
	switch {
	case c.key != nil || c.keyErr != nil:
	case c.cfg.Key == nil:
		c.keyErr = usererr.Errorf(api.ExitNotFound, "this needs a key, and the client has none")
	default:
		c.key, c.keyErr = c.cfg.Key()
	}
	return c.key, c.keyErr
}

// Owner returns the owner that the caller is or acts for. It opens the key only if it must.
func (c *Client) Owner() (stmt.Key, error) {
	if !c.cfg.ActsFor.IsZero() {
		return c.cfg.ActsFor, nil
	}
	if c.cfg.PublicKey != nil {
		c.keyMu.Lock()
		defer c.keyMu.Unlock()
		return c.cfg.PublicKey()
	}
	key, err := c.Key()
	if err != nil {
		return stmt.Key{}, err
	}
	return stmt.KeyOf(key), nil
}

// Config returns the settings that the Client was dialled with. To get the key, use [Client.Key].
func (c *Client) Config() Config { return c.cfg }

// Logger returns the Client's logger, which is never nil.
func (c *Client) Logger() *slog.Logger { return c.cfg.Logger }

// Memory returns what this machine remembers of confidential instances.
func (c *Client) Memory() *grant.Memory { return &c.memory }

// State returns a Client's only value of the type T, which starts as zero. With a type of its own, a package of verbs
// remembers something from one call to the next. T must be safe for concurrent use.
func State[T any](c *Client) *T {
	state, _ := c.states.LoadOrStore(reflect.TypeFor[T](), new(T))
	return state.(*T)
}

// Ticket returns the ticket that the connection uses, or nil.
func (c *Client) Ticket() *stmt.Ticket { return c.cfg.Route.Ticket }

// PackStore returns the folder with the caller's packs, or nil.
func (c *Client) PackStore() *Store { return c.cfg.Store }

// WithStore calls f with the caller's packs; see [Store.Use].
func (c *Client) WithStore(ctx context.Context, f func(*store.Store) error) error {
	if c.cfg.Store == nil {
		return errors.New("this needs a pack store, and the client has none")
	}
	return c.cfg.Store.Use(ctx, f)
}

// HasKeyAtHand reports whether the caller's key opens without a question.
func (c *Client) HasKeyAtHand() bool {
	c.keyMu.Lock()
	defer c.keyMu.Unlock()
	return c.key != nil || c.cfg.Key != nil && !c.cfg.Keyless && (c.cfg.KeyNeedsPrompt == nil || !c.cfg.KeyNeedsPrompt())
}

// nameKey is the client's api.KeyNamer. A node's socket needs no key, so only a key that acts for an
// owner is worth a prompt for its password, or an error.
func (c *Client) nameKey(decides bool) (key, owner stmt.Key, err error) {
	key, owner = c.cfg.KnownKey, c.cfg.ActsFor
	c.keyMu.Lock()
	if c.key != nil {
		key = stmt.KeyOf(c.key)
	}
	opens := key.IsZero() && decides && !c.cfg.Keyless && (!owner.IsZero() || c.cfg.KeyNeedsPrompt == nil || !c.cfg.KeyNeedsPrompt())
	c.keyMu.Unlock()
	if !opens {
		return key, owner, nil
	}
	private, err := c.Key()
	switch {
	case err == nil:
		return stmt.KeyOf(private), owner, nil
	case owner.IsZero():
		c.cfg.Logger.Debug("cannot open the key, so the request on the socket names none", "err", err)
		return key, owner, nil
	}
	return key, owner, err
}

// IsOperator reports whether the connected node, which has described itself as self, treats the caller as
// its operator. The node can tell only if the key is open, or in Config.KnownKey.
func (c *Client) IsOperator(self api.Self) bool { return c.IsLocal() && !self.LimitedKey }
