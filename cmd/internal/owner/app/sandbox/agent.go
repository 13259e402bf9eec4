package sandbox

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/sandboxwire"
	"github.com/formthefog/formation/internal/wakeup"
)

// returnWait is how long a call waits for a VM that moves, resumes or is taken over. The SDK gives up after a minute.
const returnWait = 45 * time.Second

// Call makes a call to the sandbox's agent; see sandboxwire.Do.
func (s Sandbox) Call(ctx context.Context, c *client.Client, call sandboxwire.Call, body io.Reader, handle func(sandboxwire.Event) error) error {
	return s.withAgent(ctx, c, func(conn net.Conn) error { return sandboxwire.Do(conn, call, body, handle) })
}

// WithPort calls use with a connection to a TCP port of the sandbox.
func (s Sandbox) WithPort(ctx context.Context, c *client.Client, port int, use func(net.Conn) error) error {
	return s.withAgent(ctx, c, func(conn net.Conn) error {
		if err := sandboxwire.Do(conn, sandboxwire.Call{Op: sandboxwire.Dial, Number: port}, nil, nil); err != nil {
			return err
		}
		return use(conn)
	})
}

// withAgent tells a sandbox that has ended or is paused from one that only cannot be reached.
func (s Sandbox) withAgent(ctx context.Context, c *client.Client, use func(net.Conn) error) error {
	err := s.useAgent(ctx, c, use)
	if !sandboxwire.Unreachable.IsCodeOf(err) {
		return err
	}
	switch now, findErr := Find(ctx, c, s.ID); {
	case errors.Is(findErr, ErrNotFound):
		return findErr
	case findErr == nil && now.IsPaused():
		return ErrPaused
	}
	return sandboxwire.Unreachable.Errorf("the sandbox does not answer, and may return: %v; to see why: form explain %s", err, s.Name)
}

func (s Sandbox) useAgent(ctx context.Context, c *client.Client, use func(net.Conn) error) error {
	deadline := time.Now().Add(returnWait)
	conn, err := dialAgent(ctx, c, s.instance)
	for i := s.instance; err != nil && mayReturn(i) && time.Now().Before(deadline) && wakeup.Sleep(ctx, 300*time.Millisecond); {
		if i, err = c.API().Instance(ctx, s.ID); err != nil {
			return err
		}
		conn, err = dialAgent(ctx, c, i)
	}
	if err != nil {
		return sandboxwire.Unreachable.Errorf("%v", err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	return use(conn)
}

func mayReturn(i api.Instance) bool {
	return !i.Spec.Paused && i.Desired.Phase != string(appspec.PhaseStopped) &&
		slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Live != "dead" || len(r.Copies) > 0 })
}

func dialAgent(ctx context.Context, c *client.Client, i api.Instance) (conn net.Conn, _ error) {
	request, err := json.Marshal(guestwire.ExecRequest{Argv: []string{sandboxwire.Program}})
	if err != nil {
		return nil, err
	}
	err = c.TryReplicas(ctx, i, client.Ref{}, func(r api.Replica) (err error) {
		if !r.Ready && r.Phase != string(crdt.ClaimUnhealthy) || await.IsResuming(i) {
			return errors.New("its VM is not ready")
		}
		conn, err = c.Exec(ctx, r.Node, api.ExecRequest{Instance: i.ID, Slot: r.Slot, Exec: request})
		return err
	})
	return conn, err
}
