package guestwire

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// Conn is the host's end of the control channel of one boot. It owns the
// underlying stream. Methods may be called from any goroutine.
type Conn struct {
	session *yamux.Session
	control net.Conn
	info    Info

	timeout time.Duration // timeout for a write on control

	mu      sync.Mutex // orders writes on control
	sendErr error      // the first write error on control, which is permanent
}

// sendTimeout limits the wait for buffer space on the control stream. An agent always reads that
// stream, and the buffer has 256 KiB.
const sendTimeout = 5 * time.Second

// Connect performs the host's half of the handshake, and waits for the agent's hello until ctx
// ends. It takes ownership of rw, which must not contain bytes of an earlier boot.
func Connect(ctx context.Context, rw io.ReadWriteCloser) (*Conn, error) {
	stop := context.AfterFunc(ctx, func() { rw.Close() })
	defer stop()
	c, err := handshakeAsHost(rw)
	if err != nil {
		rw.Close()
		if ctx.Err() != nil {
			err = ctx.Err()
		}
		return nil, fmt.Errorf("connect to guest agent: %w", err)
	}
	return c, nil
}

func handshakeAsHost(rw io.ReadWriteCloser) (*Conn, error) {
	if err := readPreamble(rw); err != nil {
		return nil, err
	}
	if _, err := rw.Write(preambleBytes()); err != nil {
		return nil, err
	}
	session, err := yamux.Client(&frameChecker{ReadWriteCloser: rw}, hostMuxConfig())
	if err != nil {
		return nil, err
	}
	c := &Conn{session: session, timeout: sendTimeout}
	if c.control, err = c.openStream(openStream{Kind: streamControl}); err != nil {
		session.Close()
		return nil, err
	}
	var first toHost
	if err := ReadJSON(c.control, &first); err != nil {
		session.Close()
		return nil, fmt.Errorf("read hello: %w", err)
	}
	if first.Hello == nil {
		session.Close()
		return nil, fmt.Errorf("%w: no hello", ErrFrame)
	}
	c.info = *first.Hello
	c.info.Kernel = ClipReason(c.info.Kernel)
	return c, nil
}

// Info returns the agent's hello.
func (c *Conn) Info() Info { return c.info }

// Run reads status reports and passes them to onStatus, until the channel or ctx ends. It returns
// nil if ctx ended. Keys and text are bounded and validated: an invalid field is cleared, and the
// callback's error names it. It passes on at most one report per ReportInterval, and always the
// last.
func (c *Conn) Run(ctx context.Context, onStatus func(Status, error)) error {
	stop := context.AfterFunc(ctx, func() { c.Close() })
	defer stop()
	latest, over := make(chan Status, 1), make(chan struct{})
	var pacing sync.WaitGroup
	defer pacing.Wait()
	defer close(latest)
	defer close(over)
	pacing.Go(func() {
		throttleReports(latest, over, func(s Status) {
			defer panics.Contain(panics.Guest, nil)
			onStatus(s.sanitized())
		})
	})
	for {
		var m toHost
		if err := ReadJSON(c.control, &m); err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return fmt.Errorf("read guest status: %w", err)
		}
		if m.Status != nil {
			select {
			case <-latest: // drop the outdated report
			default:
			}
			latest <- *m.Status // never blocks: this is the only sender
		}
	}
}

// ReportInterval is the shortest time between two reports that Run passes on. Each report may cause
// a file write and a signed statement.
const ReportInterval = 250 * time.Millisecond

// throttleReports calls do for each status in latest, at most once per ReportInterval. It stops
// pausing once over is closed, and returns when latest is closed.
func throttleReports(latest <-chan Status, over <-chan struct{}, do func(Status)) {
	for s := range latest {
		do(s)
		wakeup.WaitAtMost(ReportInterval, over)
	}
}

// Configure sends the guest its configuration; call it once. A guest that an earlier host has
// configured uses only the node in cfg.Mesh.
func (c *Conn) Configure(cfg Config) error { return c.sendMessage(Control{Config: &cfg}) }

// Authorize replaces the owner's SSH keys in a running guest.
func (c *Conn) Authorize(keys []string) error { return c.sendMessage(Control{Authorize: &keys}) }

// SetSecrets replaces the guest's secrets. Send the initial secrets before Configure.
func (c *Conn) SetSecrets(secrets []Secret) error {
	all := append([]Secret{}, secrets...) // never nil: the guest would ignore null
	return c.sendMessage(Control{Secrets: &all})
}

// StartService lets the agent of a Service start its program.
func (c *Conn) StartService() error { return c.sendMessage(Control{Start: true}) }

// SetTime sends the current time. The guest steps its clock if that is far off.
func (c *Conn) SetTime(now time.Time) error { return c.sendMessage(Control{Time: now.UnixNano()}) }

// SetHeadroom sends Control.Headroom.
func (c *Conn) SetHeadroom(bytes int64) error { return c.sendMessage(Control{Headroom: &bytes}) }

// Power requests an orderly shutdown or reboot, and does not wait for it. The channel ends when the
// guest has stopped.
func (c *Conn) Power(p Power) error { return c.sendMessage(Control{Power: &p}) }

// Exec starts a command and returns its stream of exec frames (see RunExec).
func (c *Conn) Exec(req ExecRequest) (net.Conn, error) {
	if err := req.Validate(); err != nil {
		return nil, err
	}
	return c.openStream(openStream{Kind: streamExec, Exec: &req})
}

// Logs returns the entrypoint's raw output, starting with the bytes that the guest has buffered.
// Only a single reader gets all of it.
func (c *Conn) Logs() (net.Conn, error) { return c.LogsAfter(0) }

// LogsAfter is Logs for a guest whose former host has stored so many bytes of its own stream of logs.
// The guest does not repeat those bytes.
func (c *Conn) LogsAfter(stored int64) (net.Conn, error) {
	return c.openStream(openStream{Kind: streamLogs, Stored: stored})
}

// Locate sends the complete list of known peer locations, which replaces the previous list.
func (c *Conn) Locate(where []Location) error {
	all := append([]Location{}, where[:min(len(where), MaxLocations)]...)
	return c.sendMessage(Control{Locate: &all})
}

// Mesh opens a stream for mesh updates. The guest answers each round with a MeshReport.
func (c *Conn) Mesh() (net.Conn, error) { return c.openStream(openStream{Kind: streamMesh}) }

// Custody opens a stream to a confidential guest, for one custody.Call and its Reply.
func (c *Conn) Custody() (net.Conn, error) { return c.openStream(openStream{Kind: streamCustody}) }

// Owner opens a stream to a confidential guest, which the host only relays; see package ownerstream.
func (c *Conn) Owner() (net.Conn, error) { return c.openStream(openStream{Kind: streamOwner}) }

// Close ends the channel and every stream on it.
func (c *Conn) Close() error { return c.session.Close() }

func (c *Conn) openStream(first openStream) (net.Conn, error) {
	stream, err := c.session.Open()
	if err != nil {
		return nil, fmt.Errorf("open %s stream: %w", first.Kind, err)
	}
	if err := WriteJSON(stream, first); err != nil {
		stream.Close()
		return nil, fmt.Errorf("open %s stream: %w", first.Kind, err)
	}
	return stream, nil
}

// sendMessage writes one message, with a timeout. The first failure is permanent: after a partial message,
// the guest could not find the start of the next one.
func (c *Conn) sendMessage(m Control) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.sendErr == nil {
		c.sendErr = errors.Join(c.control.SetWriteDeadline(time.Now().Add(c.timeout)), WriteJSON(c.control, m))
	}
	if c.sendErr != nil {
		return fmt.Errorf("send to guest: %w", c.sendErr)
	}
	return nil
}

// Validate checks the bounds of a request.
func (r *ExecRequest) Validate() error {
	if len(r.Argv) == 0 || r.Argv[0] == "" {
		return errors.New("exec: empty command")
	}
	size := 0
	for _, list := range [][]string{r.Argv, r.Env} {
		for _, s := range list {
			size += len(s)
		}
	}
	if len(r.Argv) > 4096 || len(r.Env) > 1024 || size > MaxConfigBytes/4 {
		return errors.New("exec: command or environment too long")
	}
	return nil
}
