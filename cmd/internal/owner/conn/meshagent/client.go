package meshagent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"
)

// maxReply limits a reply, in bytes. It has room for a status with reach.MaxPeers peers.
const maxReply = 1 << 20

// Path is a replica that the mesh agent has reached. The caller must call Dial once, or else Close.
type Path struct{ conn net.Conn }

// Reach asks the mesh agent at socket for a replica, and returns when the replica answers over the mesh.
// If hasty is true and the replica recently did not answer, Reach returns ErrSilent at once.
func Reach(ctx context.Context, socket string, t Target, hasty bool) (*Path, error) {
	c, err := callAgent(ctx, socket, request{Version: Version, Op: opReach, Target: t, Hasty: hasty}, &reply{})
	if err != nil {
		return nil, err
	}
	return &Path{c}, nil
}

// Close releases the path.
func (p *Path) Close() error { return p.conn.Close() }

// Dial connects to a TCP port of the replica, and consumes the path. The connection supports
// CloseWrite. The error is ErrRefused if nothing listens on the port.
func (p *Path) Dial(ctx context.Context, port uint16) (net.Conn, error) {
	if err := exchangeMessage(ctx, p.conn, request{Version: Version, Op: opDial, Port: port}, &reply{}); err != nil {
		return nil, errors.Join(err, p.conn.Close())
	}
	return p.conn, nil
}

// StatusOf returns the status of the mesh agent at socket.
func StatusOf(ctx context.Context, socket string) (Status, error) {
	var r reply
	c, err := callAgent(ctx, socket, request{Version: Version, Op: opStatus}, &r)
	if err != nil {
		return Status{}, err
	}
	if r.Status == nil {
		return Status{}, errors.Join(errors.New("agent: the reply contains no status"), c.Close())
	}
	return *r.Status, c.Close()
}

// Stop stops a mesh agent of any version, with all its connections. It returns when the mesh agent has
// closed the control connection.
func Stop(ctx context.Context, socket string) error {
	c, err := callAgent(ctx, socket, request{Version: Version, Op: opStop}, &reply{})
	if err != nil {
		return err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	_, err = c.Read(make([]byte, 1))
	if err = ignoreEOF(err); err != nil {
		return fmt.Errorf("agent: stop: %w", err)
	}
	return nil
}

func callAgent(ctx context.Context, socket string, r request, into *reply) (net.Conn, error) {
	var d net.Dialer
	c, err := d.DialContext(ctx, "unix", socket)
	if err != nil {
		return nil, fmt.Errorf("agent: %w", err)
	}
	if err := exchangeMessage(ctx, c, r, into); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// exchangeMessage sends a request and reads its reply, unless ctx ends first.
func exchangeMessage(ctx context.Context, c net.Conn, r request, into *reply) error {
	stop := context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Unix(1, 0)) })
	err := writeLine(c, r)
	if err == nil {
		err = readLine(c, maxReply, into)
	}
	if !stop() {
		return ctx.Err()
	}
	if err != nil {
		return fmt.Errorf("agent: %w", err)
	}
	return into.toError()
}
