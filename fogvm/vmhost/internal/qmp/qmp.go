// Package qmp is a client for QEMU's monitor. It bounds each message, and fails every waiting command when
// QEMU is gone. A command whose context ends may still run.
package qmp

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/panics"
)

// Event is a message that QEMU sends by itself.
type Event struct {
	Event string         `json:"event"`
	Data  map[string]any `json:"data"`
}

// Client speaks QMP over an inherited socket. go-qemu's SocketMonitor does not fit: it needs a
// socket path, which has a length limit and which others could connect to. It also waits for
// replies without a context, and stops reading replies while an event is unread.
type Client struct {
	conn   net.Conn
	events func(Event) // called from the reading goroutine; must not block

	mu      sync.Mutex
	lastID  int
	waiting map[int]chan qmpReply // nil once QEMU is gone
}

type qmpReply struct {
	ID     int             `json:"id"`
	Return json.RawMessage `json:"return"`
	Error  *struct {
		Class string `json:"class"`
		Desc  string `json:"desc"`
	} `json:"error"`
}

// maxQMPLine limits one message. The replies that we need are far smaller.
const maxQMPLine = 1 << 20

// Run reads messages until the connection ends: QEMU is gone.
func (q *Client) Run() (err error) {
	defer panics.Contain(panics.Guest, func(e error) { err = e })
	defer q.failPending()
	scanner := bufio.NewScanner(q.conn)
	scanner.Buffer(make([]byte, 4096), maxQMPLine)
	for scanner.Scan() {
		var m struct {
			qmpReply
			Event string          `json:"event"`
			QMP   json.RawMessage `json:"QMP"`
		}
		if err := json.Unmarshal(scanner.Bytes(), &m); err != nil {
			return fmt.Errorf("qmp: %w", err)
		}
		switch {
		case m.QMP != nil: // the greeting
		case m.Event != "":
			var e Event
			if err := json.Unmarshal(scanner.Bytes(), &e); err != nil {
				return fmt.Errorf("qmp: %w", err)
			}
			q.events(e)
		default:
			q.deliverReply(m.qmpReply)
		}
	}
	return scanner.Err()
}

// New returns a Client, which gets replies only during Run. events must not block.
func New(conn net.Conn, events func(Event)) *Client {
	return &Client{conn: conn, events: events, waiting: map[int]chan qmpReply{}}
}

// Close ends the connection, and so Run.
func (q *Client) Close() error { return q.conn.Close() }

// deliverReply passes a reply to its command, or drops it if the command no longer waits.
func (q *Client) deliverReply(r qmpReply) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if ch, ok := q.waiting[r.ID]; ok {
		delete(q.waiting, r.ID)
		ch <- r
	}
}

func (q *Client) failPending() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, ch := range q.waiting {
		close(ch)
	}
	q.waiting = nil
}

// ErrGone means that QEMU closed the monitor. codes.FromText matches on its text.
var ErrGone = codes.VMEnded.Wrap(errors.New("qmp: QEMU is gone"))

// Execute runs a command without arguments.
func (q *Client) Execute(ctx context.Context, name string) error {
	return q.ExecuteIf(ctx, name, func() error { return nil })
}

// ExecuteIf runs a command unless check returns an error. It calls check at the moment of sending,
// and QEMU executes commands in the order in which they are sent.
func (q *Client) ExecuteIf(ctx context.Context, name string, check func() error) error {
	return q.sendCommand(ctx, name, nil, nil, check, nil)
}

// ExecuteWith runs a command, and passes file to QEMU unless it is nil.
func (q *Client) ExecuteWith(ctx context.Context, name string, arguments map[string]any, file *os.File) error {
	return q.sendCommand(ctx, name, arguments, file, func() error { return nil }, nil)
}

// Query runs a command, and decodes what it returns into result.
func (q *Client) Query(ctx context.Context, name string, arguments map[string]any, result any) error {
	return q.sendCommand(ctx, name, arguments, nil, func() error { return nil }, result)
}

func (q *Client) sendCommand(ctx context.Context, name string, arguments map[string]any, file *os.File, check func() error, result any) error {
	q.mu.Lock()
	if err := check(); err != nil {
		q.mu.Unlock()
		return err
	}
	if q.waiting == nil {
		q.mu.Unlock()
		return ErrGone
	}
	q.lastID++
	id, reply := q.lastID, make(chan qmpReply, 1)
	q.waiting[id] = reply
	command := struct {
		Execute   string         `json:"execute"`
		ID        int            `json:"id"`
		Arguments map[string]any `json:"arguments,omitempty"`
	}{name, id, arguments}
	line, err := json.Marshal(command)
	if err == nil {
		deadline, _ := ctx.Deadline() // zero without a deadline
		err = q.conn.SetWriteDeadline(deadline)
	}
	if err == nil {
		err = writeWithFile(q.conn, append(line, '\n'), file)
	}
	q.mu.Unlock()
	if err != nil {
		return fmt.Errorf("qmp %s: %w", name, err)
	}
	select {
	case r, ok := <-reply:
		if !ok {
			return ErrGone
		}
		if r.Error != nil {
			return fmt.Errorf("qmp %s: %s: %s", name, r.Error.Class, r.Error.Desc)
		}
		if result != nil {
			return json.Unmarshal(r.Return, result)
		}
		return nil
	case <-ctx.Done():
		return fmt.Errorf("qmp %s: %w", name, ctx.Err())
	}
}

func writeWithFile(c net.Conn, line []byte, file *os.File) error {
	if file == nil {
		_, err := c.Write(line)
		return err
	}
	socket, ok := c.(*net.UnixConn)
	if !ok {
		return errors.New("cannot pass a file over this monitor connection")
	}
	n, _, err := socket.WriteMsgUnix(line, unix.UnixRights(int(file.Fd())), nil)
	if err == nil && n < len(line) {
		_, err = c.Write(line[n:])
	}
	return err
}
