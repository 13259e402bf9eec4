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
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/fogvm/guest/ownerstream"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
)

// Exec, Proxy and ReplicaLog are the only ways into a guest. They use the owner's stream unless the instance's
// verified spec shows that it is ordinary.

// Exec opens the framed standard streams of a command in a guest.
func (c *Client) Exec(ctx context.Context, node stmt.Key, r api.ExecRequest) (net.Conn, error) {
	spec, err := c.VerifiedSpec(ctx, r.Instance)
	if err != nil {
		return nil, err
	} else if !spec.IsConfidential() {
		return c.Conn.Exec(ctx, node, r)
	}
	var command guest.ExecRequest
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
	conn, err := c.openOwnerStream(ctx, node, spec, ownerstream.Request{Slot: o.Slot, Logs: &ownerstream.LogOptions{Tail: o.Tail, Follow: o.Follow, Since: o.Since, Pack: o.Pack}})
	if api.ExitCode(err) == api.ExitNotFound {
		return usererr.Errorf(api.ExitFailed, "its log is encrypted, and can be read only while its VM runs").Hint("form status %s", spec.Name)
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

func (c *Client) openOwnerStream(ctx context.Context, node stmt.Key, spec crdt.Spec, r ownerstream.Request) (net.Conn, error) {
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
		return nil, api.Problemf(api.ExitNotAllowed, "node %s has connected you to something that is no guest of %s; nothing was sent", c.NodeName(ctx, node), spec.Name).
			WithHint("distrust that node, and name other hosts: form manage update " + spec.Name + " --on NODE,…")
	case codes.Of(err) == codes.NotAllowed && stmt.KeyOf(key) != spec.Owner:
		scope := crdt.ScopeRead
		if r.Exec != nil || r.Port != 0 {
			scope = crdt.ScopeShell + spec.Name
		}
		return nil, api.Problemf(api.ExitNotAllowed, "%v", err).
			WithHint(fmt.Sprintf("use the owner's key, or let the owner add the scope %s to this key, with form key device add %s", scope, stmt.KeyOf(key)))
	case codes.Of(err) == codes.NotAllowed:
		return nil, api.Problemf(api.ExitNotAllowed, "%v", err)
	case opening.Err() != nil || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF):
		return nil, api.Problemf(api.ExitUnreachable, "the guest of %s/%d does not answer; it may still be booting, or wait for its key", spec.Name, r.Slot).WithHint("form status " + spec.Name)
	}
	return nil, api.Problemf(api.ExitFailed, "%v", err)
}

// guestStatus asks a confidential guest for its status, with the texts that its host never gets.
func (c *Client) guestStatus(ctx context.Context, spec crdt.Spec, r api.Replica) (status guest.Status, err error) {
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

// reasonTimeout limits the wait for the guests' reasons, which are only a part of a command's output.
const reasonTimeout = 5 * time.Second

// WithGuestReasons adds to a confidential instance why its replicas are not ready. Their claims have only codes.
func (c *Client) WithGuestReasons(ctx context.Context, i api.Instance) api.Instance {
	if c.knownGrant(i.ID) == nil || !c.isOwn(i.Owner) || !c.hasKeyAtHand() {
		return i
	}
	ctx, cancel := context.WithTimeout(ctx, reasonTimeout)
	defer cancel()
	spec, err := c.VerifiedSpec(ctx, i.ID)
	if err != nil {
		return i
	}
	reasons := make([]string, len(i.Replicas))
	var asking sync.WaitGroup
	for n, r := range i.Replicas[:min(len(i.Replicas), crdt.MaxReplicas)] {
		if !r.Ready && r.Live != "dead" && r.Code != codes.AwaitsKey && r.Code != codes.Held && ReplicaRank(r) < NotRunning {
			asking.Go(func() {
				status, err := c.guestStatus(ctx, spec, r)
				if reasons[n] = guest.ClipReason(status.Reason); err != nil {
					c.cfg.Logger.Debug("a guest gives no reason", "slot", r.Slot, "err", err)
				}
			})
		}
	}
	asking.Wait()
	i.Replicas = slices.Clone(i.Replicas)
	isTold := false
	for n, reason := range reasons {
		if reason == "" || reason == i.Replicas[n].Reason {
			continue
		}
		if i.Replicas[n].Reason = reason; !isTold && i.Reason != "" {
			i.Reason, isTold = fmt.Sprintf("%s; replica %d reports: %s", i.Reason, i.Replicas[n].Slot, reason), true
		}
	}
	return i
}

// recallCrash is askForCrash with a memory for each pack. Only a guest knows how its app has ended, and an undo ends
// that guest. So every wait for a release calls it.
func (c *Client) recallCrash(ctx context.Context, i api.Instance) string {
	release := [2]string{i.ID, i.Pack}
	if crash, has := c.crashes.Load(release); has {
		return crash.(string)
	}
	crash := c.askForCrash(ctx, i)
	if crash != "" {
		c.crashes.Store(release, crash)
	}
	return crash
}

// askForCrash returns how the app of a confidential release has ended in one of its replicas, or "".
func (c *Client) askForCrash(ctx context.Context, i api.Instance) string {
	isCrash := func(code codes.Code) bool { return code == codes.Exited || code == codes.Killed }
	n := slices.IndexFunc(i.Replicas, func(r api.Replica) bool {
		return r.Pack == i.Pack && r.Live != "dead" && r.Undone == "" && isCrash(r.Code)
	})
	if n < 0 || c.knownGrant(i.ID) == nil || !c.isOwn(i.Owner) || !c.hasKeyAtHand() {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, reasonTimeout)
	defer cancel()
	spec, err := c.VerifiedSpec(ctx, i.ID)
	var status guest.Status
	if err == nil {
		status, err = c.guestStatus(ctx, spec, i.Replicas[n])
	}
	if err != nil || !isCrash(status.Why.Code) {
		c.cfg.Logger.Debug("a guest reports no crash", "slot", i.Replicas[n].Slot, "err", err)
		return ""
	}
	return fmt.Sprintf("replica %d reported: %s", i.Replicas[n].Slot, guest.ClipReason(status.Reason))
}

// WithHostKeys gives the replicas of a confidential instance their true SSH host keys, in place of those in the
// claims. The owner derives them, and a limited key asks the guests.
func (c *Client) WithHostKeys(ctx context.Context, i api.Instance) (api.Instance, error) {
	spec, err := c.VerifiedSpec(ctx, i.ID)
	if err != nil || !spec.IsConfidential() {
		return i, err
	}
	key, err := c.Key()
	if err = cmp.Or(err, c.RefuseLocked(ctx, i.ID)); err != nil {
		return i, err
	}
	i.Replicas = slices.Clone(i.Replicas)
	var failure error
	for n, r := range i.Replicas {
		i.Replicas[n].SSHHostKey = nil
		if stmt.KeyOf(key) == spec.Owner {
			i.Replicas[n].SSHHostKey = new(guest.HostKeySeed(instancekey.Derive(key, spec.ID).HostKeySeed(r.Slot)).Public())
		} else if r.Live != "dead" && ReplicaRank(r) < NotRunning {
			status, err := c.guestStatus(ctx, spec, r)
			if failure = cmp.Or(failure, err); err == nil {
				i.Replicas[n].SSHHostKey = &status.SSHHostKey
			}
		}
	}
	if slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.SSHHostKey != nil }) {
		return i, nil
	}
	return i, failure
}
