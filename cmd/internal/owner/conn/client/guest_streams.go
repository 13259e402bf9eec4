package client

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/ownerstream"
	"github.com/formthefog/formation/internal/codes"
)

// Exec, Proxy and ReplicaLog are the only ways into a guest. They use the owner's stream unless the instance's
// verified spec shows that it is ordinary. Exec and Proxy must stay methods: they hide those of swarm.Conn, which do
// not check that.

// Exec opens the framed standard streams of a command in a guest.
func (c *Client) Exec(ctx context.Context, node stmt.Key, r api.ExecRequest) (net.Conn, error) {
	spec, err := c.VerifiedSpec(ctx, r.Instance)
	if err != nil {
		return nil, err
	} else if !spec.IsConfidential() {
		return c.Conn.Exec(ctx, node, r)
	}
	var command guestwire.ExecRequest
	if err := json.Unmarshal(r.Exec, &command); err != nil {
		return nil, fmt.Errorf("exec: %w", err)
	}
	return c.openOwnerStream(ctx, node, spec, ownerstream.Request{Slot: r.Slot, Exec: &command})
}

// Proxy connects to a guest's TCP port through its node. The connection supports CloseWrite.
func (c *Client) Proxy(ctx context.Context, node stmt.Key, r api.ProxyRequest) (net.Conn, error) {
	spec, err := c.VerifiedSpec(ctx, r.Instance)
	if err != nil {
		return nil, err
	} else if !spec.IsConfidential() {
		return c.Conn.Proxy(ctx, node, r)
	}
	return c.openOwnerStream(ctx, node, spec, ownerstream.Request{Slot: r.Slot, Port: r.Port})
}

// maxLogLine is far above the lines that a guest writes, in bytes of JSON.
const maxLogLine = 1 << 20

// ReplicaLog calls line for each log line of a replica on one node.
func (c *Client) ReplicaLog(ctx context.Context, node stmt.Key, id string, o api.LogOptions, line func(api.LogLine) error) error {
	spec, err := c.VerifiedSpec(ctx, id)
	if err != nil {
		return err
	}
	if !spec.IsConfidential() {
		peer, err := c.APIOf(ctx, node)
		if err != nil {
			return err
		}
		return peer.Logs(ctx, id, o, line)
	}
	conn, err := c.openOwnerStream(ctx, node, spec, ownerstream.Request{
		Slot: o.Slot, Logs: &ownerstream.LogOptions{Tail: o.Tail, Follow: o.Follow, Since: o.Since, Pack: o.Pack},
	})
	if api.ExitCode(err) == api.ExitNotFound {
		return usererr.Errorf(api.ExitFailed, "its log is encrypted, and can be read only while its VM runs").Hint("{form status %s}", spec.Name)
	} else if err != nil {
		return err
	}
	defer conn.Close() // read-only
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	lines := bufio.NewScanner(conn)
	lines.Buffer(nil, maxLogLine)
	for lines.Scan() {
		var l ownerstream.LogLine
		if json.Unmarshal(lines.Bytes(), &l) != nil {
			break // the last line may be a part
		} else if l.End {
			return nil
		}
		if err := line(api.LogLine{Slot: o.Slot, Text: string(l.Text), Time: l.Time}); err != nil {
			return err
		}
	}
	return cmp.Or(ctx.Err(), error(api.Problemf(api.ExitUnreachable, "the connection ended before the end of the log")))
}

// ownerStreamTimeout limits the wait for a guest's reply.
const ownerStreamTimeout = 45 * time.Second

func (c *Client) openOwnerStream(ctx context.Context, node stmt.Key, spec appspec.Spec, r ownerstream.Request) (net.Conn, error) {
	if spec.Grant == nil {
		return nil, c.RequireCurrent(spec)
	}
	key, err := c.Key()
	if err == nil && !r.Status { // a locked guest tells how its app has ended
		err = c.RefuseLocked(ctx, spec.ID)
	}
	if err != nil {
		return nil, err
	}
	raw, err := c.OwnerStream(ctx, node, api.OwnerRequest{Instance: spec.ID, Slot: r.Slot})
	if err != nil {
		return nil, err
	}
	opening, cancel := context.WithTimeout(ctx, ownerStreamTimeout)
	defer cancel()
	conn, err := ownerstream.Open(opening, raw, key, spec.Grant.Key, r)
	switch {
	case err == nil:
		return conn, nil
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case errors.Is(err, ownerstream.ErrImpostor):
		return nil, explainProblem(api.Problemf(api.ExitNotAllowed, "node %s has connected you to something that is no guest of %s; nothing was sent",
			c.NodeName(ctx, node), spec.Name)).
			Hint("distrust that node, and name other hosts: {form update %s --on NODE,…}", spec.Name)
	case codes.Of(err) == codes.NotAllowed && stmt.KeyOf(key) != spec.Owner:
		scope := crdt.ScopeRead
		if r.Exec != nil || r.Port != 0 {
			scope = crdt.ScopeShell + spec.Name
		}
		return nil, explainProblem(api.Problemf(api.ExitNotAllowed, "%v", err)).
			Hint("use the owner's key, or let the owner add the scope %s to this key, with {form key device add %s}", scope, stmt.KeyOf(key))
	case codes.Of(err) == codes.NotAllowed:
		return nil, api.Problemf(api.ExitNotAllowed, "%v", err)
	case opening.Err() != nil || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF):
		return nil, explainProblem(api.Problemf(api.ExitUnreachable, "the guest of %s/%d does not answer; it may still be booting, or wait for its key",
			spec.Name, r.Slot)).
			Hint("{form status %s}", spec.Name)
	}
	return nil, api.Problemf(api.ExitFailed, "%v", err)
}

// GuestStatus asks a confidential guest for its status, with the texts that its host never gets.
func (c *Client) GuestStatus(ctx context.Context, spec appspec.Spec, r api.Replica) (status guestwire.Status, err error) {
	conn, err := c.openOwnerStream(ctx, r.Node, spec, ownerstream.Request{Slot: r.Slot, Status: true})
	if err != nil {
		return status, err
	}
	defer conn.Close() // read-only
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	err = json.NewDecoder(io.LimitReader(conn, maxLogLine)).Decode(&status)
	return status, err
}
