package fogvm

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

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/p2p/panics"
)

type qmpEvent struct {
	Event string         `json:"event"`
	Data  map[string]any `json:"data"`
}

// qmpClient speaks QMP over an inherited socket. go-qemu's SocketMonitor does not fit: it needs a
// socket path, which has a length limit and which others could connect to. It also waits for
// replies without a context, and stops reading replies while an event is unread.
type qmpClient struct {
	conn   net.Conn
	events func(qmpEvent) // called from the reading goroutine; must not block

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

// run reads messages until the connection ends: QEMU is gone.
func (q *qmpClient) run() (err error) {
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
			var e qmpEvent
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

func newQMP(conn net.Conn, events func(qmpEvent)) *qmpClient {
	return &qmpClient{conn: conn, events: events, waiting: map[int]chan qmpReply{}}
}

// deliverReply passes a reply to its command, or drops it if the command no longer waits.
func (q *qmpClient) deliverReply(r qmpReply) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if ch, ok := q.waiting[r.ID]; ok {
		delete(q.waiting, r.ID)
		ch <- r
	}
}

func (q *qmpClient) failPending() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, ch := range q.waiting {
		close(ch)
	}
	q.waiting = nil
}

// errQMPGone means that QEMU closed the monitor. Older versions of form match on its text.
var errQMPGone = codes.VMEnded.Wrap(errors.New("qmp: QEMU is gone"))

func (q *qmpClient) execute(ctx context.Context, name string) error {
	return q.executeIf(ctx, name, func() error { return nil })
}

// executeIf runs a command unless check returns an error. It calls check at the moment of sending,
// and QEMU executes commands in the order in which they are sent.
func (q *qmpClient) executeIf(ctx context.Context, name string, check func() error) error {
	return q.sendCommand(ctx, name, nil, nil, check, nil)
}

func (q *qmpClient) executeWith(ctx context.Context, name string, arguments map[string]any, file *os.File) error {
	return q.sendCommand(ctx, name, arguments, file, func() error { return nil }, nil)
}

// query runs a command, and decodes what it returns into result.
func (q *qmpClient) query(ctx context.Context, name string, arguments map[string]any, result any) error {
	return q.sendCommand(ctx, name, arguments, nil, func() error { return nil }, result)
}

func (q *qmpClient) sendCommand(ctx context.Context, name string, arguments map[string]any, file *os.File, check func() error, result any) error {
	q.mu.Lock()
	if err := check(); err != nil {
		q.mu.Unlock()
		return err
	}
	if q.waiting == nil {
		q.mu.Unlock()
		return errQMPGone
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
			return errQMPGone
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
