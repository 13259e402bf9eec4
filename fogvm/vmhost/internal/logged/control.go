package logged

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/internal/framing"
	"github.com/formthefog/formation/internal/wakeup"
)

// Each call has a connection of its own, with one request and one reply. After the reply to opFeed,
// the connection carries the stream as it is. The end of a stream has no room for an error, so
// opFeedResult fetches that. A shim outlives an upgrade of formd, so these names never change.
const (
	opStatus     = "status"
	opSetRule    = "set-rule"
	opRelabel    = "relabel"
	opFeed       = "feed"
	opFeedResult = "feed-result"
)

type request struct {
	Op    string           `json:"op"`
	Rule  copyrules.Rule   `json:"rule,omitzero"`
	To    copyrules.Member `json:"to,omitzero"`
	Speed int64            `json:"speed,omitempty"`
	Feed  uint64           `json:"feed,omitempty"` // random
}

type reply struct {
	Status disklog.Status `json:"status,omitzero"`
	Error  string         `json:"error,omitempty"`
	Is     []string       `json:"is,omitempty"` // the sentinels that Error matches
}

// sentinels are the errors that callers decide by.
var sentinels = map[string]error{
	"sealed": disklog.ErrSealed, "ahead": disklog.ErrAhead, "closed": disklog.ErrClosed, "full": syscall.ENOSPC, "failed": syscall.EIO,
}

type remoteError struct{ reply }

func (e remoteError) Error() string { return e.reply.Error }
func (e remoteError) Is(target error) bool {
	return slices.ContainsFunc(e.reply.Is, func(name string) bool { return sentinels[name] == target })
}

const maxMessageBytes = 1 << 20

func writeMessage(w io.Writer, v any) error {
	return framing.Write(w, maxMessageBytes, json.Marshal, v)
}

// readMessage reads nothing beyond the message.
func readMessage(r io.Reader, v any) error {
	return framing.Read(r, maxMessageBytes, json.Unmarshal, v)
}

type feed struct {
	id   uint64
	done chan struct{}
	err  error // once done is closed
}

// ServeControl answers one call of a Remote. The caller closes conn afterwards.
func (d *Disks) ServeControl(ctx context.Context, conn net.Conn) {
	var req request
	var answer reply
	err := readMessage(conn, &req)
	switch log := d.Log(); {
	case err != nil:
	case log == nil:
		err = disklog.ErrClosed
	case req.Op == opStatus:
		answer.Status, err = log.Status(ctx)
	case req.Op == opSetRule:
		answer.Status, err = log.SetRule(ctx, req.Rule)
	case req.Op == opRelabel:
		err = d.Relabel()
	case req.Op == opFeed:
		d.serveFeed(ctx, log, req, conn)
		return
	case req.Op == opFeedResult:
		err = d.awaitFeed(ctx, req)
	default:
		err = fmt.Errorf("unknown operation %q", req.Op)
	}
	if err != nil {
		answer.Error = err.Error()
	}
	for name, sentinel := range sentinels {
		if errors.Is(err, sentinel) {
			answer.Is = append(answer.Is, name)
		}
	}
	_ = writeMessage(conn, answer) // the client may be gone
}

func (d *Disks) serveFeed(ctx context.Context, log *disklog.Log, req request, conn net.Conn) {
	f := &feed{id: req.Feed, done: make(chan struct{})}
	defer close(f.done)
	d.mu.Lock()
	d.feeds[req.To] = f
	d.mu.Unlock()
	if f.err = writeMessage(conn, reply{}); f.err == nil {
		f.err = log.Feed(ctx, req.To, conn, req.Speed)
	}
}

func (d *Disks) awaitFeed(ctx context.Context, req request) error {
	d.mu.Lock()
	f := d.feeds[req.To]
	isLast := f != nil && f.id == req.Feed
	if isLast {
		delete(d.feeds, req.To)
	}
	d.mu.Unlock()
	if !isLast {
		return errors.New("a later stream to the same node has replaced this one")
	}
	if !wakeup.Wait(ctx, f.done) {
		return ctx.Err()
	}
	return f.err
}

// Remote is the disklog.Control of Disks in another process. Its value opens a connection that
// ServeControl answers.
type Remote func(context.Context) (net.Conn, error)

// callTimeout limits the wait for a reply, which needs no other node.
const callTimeout = 30 * time.Second

// open returns the connection after a successful reply.
func (dial Remote) open(ctx context.Context, req request) (net.Conn, reply, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var answer reply
	conn, err := dial(ctx)
	if err != nil {
		return nil, answer, err
	}
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	if err = writeMessage(conn, req); err == nil {
		err = readMessage(conn, &answer)
	}
	switch {
	case !stop():
		err = ctx.Err()
	case err != nil:
		err = fmt.Errorf("the VM's log does not answer: %w", err)
	case answer.Error != "":
		err = remoteError{answer}
	default:
		return conn, answer, nil
	}
	conn.Close()
	return nil, answer, err
}

func (dial Remote) call(ctx context.Context, req request) (disklog.Status, error) {
	conn, answer, err := dial.open(ctx, req)
	if err == nil {
		conn.Close()
	}
	return answer.Status, err
}

// Status is that of disklog.Control.
func (dial Remote) Status(ctx context.Context) (disklog.Status, error) {
	return dial.call(ctx, request{Op: opStatus})
}

// SetRule is that of disklog.Control. After an error, either rule may apply.
func (dial Remote) SetRule(ctx context.Context, rule copyrules.Rule) (disklog.Status, error) {
	return dial.call(ctx, request{Op: opSetRule, Rule: rule})
}

// Relabel calls Disks.Relabel.
func (dial Remote) Relabel(ctx context.Context) error {
	_, err := dial.call(ctx, request{Op: opRelabel})
	return err
}

// Feed is that of disklog.Control. It passes each piece of the stream on as soon as it has arrived.
func (dial Remote) Feed(ctx context.Context, to copyrules.Member, conn io.ReadWriteCloser, speed int64) error {
	req := request{Op: opFeed, To: to, Speed: speed, Feed: rand.Uint64()}
	log, _, err := dial.open(ctx, req)
	if err != nil {
		conn.Close()
		return err
	}
	closeBoth := func() {
		log.Close()
		conn.Close()
	}
	defer context.AfterFunc(ctx, closeBoth)()
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		defer closeBoth()
		relay(log, conn, 4<<10)
	}()
	relay(conn, log, 256<<10)
	// A follower that refuses the stream says why before it closes, and the Log must still get that.
	late := time.AfterFunc(lastAnswerTimeout, closeBoth)
	<-answered
	late.Stop()
	req.Op = opFeedResult
	_, err = dial.call(ctx, req)
	return err
}

const lastAnswerTimeout = 100 * time.Millisecond

// relay copies until either side ends. The Log's own error says more than that of the copy.
func relay(to io.Writer, from io.Reader, bufferBytes int) {
	_, _ = io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, make([]byte, bufferBytes))
}
