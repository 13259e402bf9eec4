package swarm

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/rootkey"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// admission authenticates the owner to every peer that form dials.
type admission struct {
	key    ed25519.PrivateKey
	owner  stmt.Key // the owner that a device key acts for; zero: key is the owner's
	client stmt.Key
	net    stmt.NetworkID
	ticket *stmt.Ticket // nil: the owner is a member already, or the network is open
}

// Hello signs a session for this pair of peers. If the ticket has a valid invite, it also signs the
// owner's membership. An expired invite is not an error, because the swarm remembers its members.
func (a *admission) Hello(to peer.ID) ([]byte, error) {
	server, err := stmt.KeyOfPeerID(string(to))
	if err != nil {
		return nil, err
	}
	now := time.Now()
	session, err := stmt.SignSession(a.key, a.net, stmt.SessionBody{
		Client: a.client, Server: server, Expires: now.Add(sessionLifetime).Unix(), Owner: a.owner,
	})
	if err != nil {
		return nil, fmt.Errorf("sign session: %w", err)
	}
	member, err := a.signMembership(now)
	if err != nil {
		return nil, err
	}
	return stmt.EncodeHello(stmt.Hello{Member: member, Session: session})
}

func (a *admission) signMembership(now time.Time) ([]byte, error) {
	key := stmt.KeyOf(a.key)
	if a.ticket == nil || !a.owner.IsZero() && a.owner != key {
		return nil, nil // only the owner is a member, not its devices
	}
	root, err := rootkey.OfFounder(a.key, a.ticket.Root)
	if root != nil { // the founder needs no invite
		return stmt.SignMember(root, a.net, stmt.MemberBody{Key: key, Role: stmt.RoleOwner}, nil, 0, 0)
	}
	if err != nil || len(a.ticket.InviteSeed) == 0 {
		return nil, err
	}
	raw, err := a.ticket.Join(key, stmt.RoleOwner, now)
	if errors.Is(err, stmt.ErrExpired) {
		return nil, nil
	}
	return raw, err
}

// Admit accepts every peer. A client does not listen, so it has dialled each peer by a peer ID that
// the transport has verified.
func (a *admission) Admit(context.Context, peer.ID, []byte) (bool, error) { return false, nil }

// Gone does nothing, because admission keeps no state about peers.
func (a *admission) Gone(peer.ID) {}

// introduceOwner proves to the local daemon, over its socket, that this user has the owner's key.
// The daemon then treats the owner as its operator and admits it if it can, so that the following
// libp2p connection is accepted. A daemon that cannot admit the owner
// rejects the statement. That is not an error here: the daemon decides when the owner connects.
func (c *Conn) introduceOwner(ctx context.Context, id stmt.NetworkID, node stmt.Key) error {
	key, err := c.key()
	if err != nil {
		return &KeyError{err}
	}
	owner := stmt.KeyOf(key)
	if !c.cfg.Owner.IsZero() && c.cfg.Owner != owner {
		return nil // a device cannot be an operator
	}
	raw, err := stmt.SignSession(key, id, stmt.SessionBody{Client: owner, Server: node, Expires: time.Now().Add(time.Minute).Unix()})
	if err != nil {
		return fmt.Errorf("sign session: %w", err)
	}
	if _, err := c.local.Submit(ctx, [][]byte{raw}); err != nil {
		if ctx.Err() != nil || api.ExitCode(err) == api.ExitUnreachable || codes.Of(err) == codes.LimitedKey {
			return err
		}
		c.cfg.Logger.Debug("the local formd does not know this owner", "owner", owner, "err", err)
	}
	return nil
}

// KeyError means that the owner's key could not be opened.
type KeyError struct{ Err error }

func (e *KeyError) Error() string { return e.Err.Error() }

// Unwrap returns the keystore's error.
func (e *KeyError) Unwrap() error { return e.Err }

// UnreachableError means that no node answered. Socket or Peers lists what was tried, if anything.
type UnreachableError struct {
	Socket string
	Peers  []string
	Err    error
	// IsOneNode means that the swarm answers, and Peers are the addresses of one of its nodes.
	IsOneNode bool
	// NoNetwork is that of the Route.
	NoNetwork bool
}

func (e *UnreachableError) Error() string {
	switch {
	case e.Socket != "":
		return fmt.Sprintf("no formd answers on %s", e.Socket)
	case len(e.Peers) == 1:
		return fmt.Sprintf("peer %s does not answer: %v", e.Peers[0], firstLine(e.Err))
	case len(e.Peers) > 1:
		return fmt.Sprintf("none of %d addresses answers: %v", len(e.Peers), firstLine(e.Err))
	case e.Err != nil:
		return "not reachable: " + firstLine(e.Err)
	}
	return "no formd runs on this machine, and no peer is configured"
}

// Unwrap returns the errors of the attempts.
func (e *UnreachableError) Unwrap() error { return e.Err }

func firstLine(err error) string {
	if err == nil {
		return "no reason given"
	}
	line, _, _ := strings.Cut(err.Error(), "\n")
	return line
}
