package gate

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/ownerstream"
)

// patience limits every wait. It is long, because an emulated VM on a busy machine is slow.
const patience = 10 * time.Minute

// recording keeps all bytes that a guest has sent.
type recording struct {
	mu   sync.Mutex
	data []byte
}

func (r *recording) Write(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.data = append(r.data, p...)
	return len(p), nil
}

func (r *recording) contains(text string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return bytes.Contains(r.data, []byte(text))
}

// hostSide plays the host of a gate, and the owner behind that host.
type hostSide struct {
	*custodytest.World
	conn     *guestwire.Conn
	slot     int // that the owner asks for
	received recording
	gone     chan struct{} // closed after the last status

	mu     sync.Mutex
	status guestwire.Status
}

func connectHost(w *custodytest.World, port net.Conn) *hostSide {
	w.Helper()
	h := &hostSide{World: w, gone: make(chan struct{})}
	ctx, cancel := context.WithTimeout(w.Context(), patience)
	defer cancel()
	var err error
	h.conn, err = guestwire.Connect(ctx, struct {
		io.Reader
		io.WriteCloser
	}{io.TeeReader(port, &h.received), port})
	w.Must(err)
	go func() {
		defer close(h.gone)
		_ = h.conn.Run(w.Context(), func(s guestwire.Status, _ error) {
			h.mu.Lock()
			defer h.mu.Unlock()
			h.status = s
		})
	}()
	return h
}

func (h *hostSide) lastStatus() guestwire.Status {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.status
}

func (h *hostSide) waitUntil(what string, done func() bool) {
	h.Helper()
	tick, limit := time.NewTicker(20*time.Millisecond), time.After(patience)
	defer tick.Stop()
	for !done() {
		select {
		case <-tick.C:
		case <-limit:
			h.Fatalf("waited in vain for %s; the status is %+v", what, h.lastStatus())
		case <-h.gone:
			if !done() {
				h.Fatalf("the guest ended before %s; its last status is %+v", what, h.lastStatus())
			}
		}
	}
}

// awaitEnd returns the last status.
func (h *hostSide) awaitEnd() guestwire.Status {
	h.Helper()
	select {
	case <-h.gone:
	case <-time.After(patience):
		h.Fatalf("the guest does not end; its status is %+v", h.lastStatus())
	}
	return h.lastStatus()
}

// awaitStatus waits for a status with this phase, whose reason contains text.
func (h *hostSide) awaitStatus(phase guestwire.Phase, text string) (s guestwire.Status) {
	h.Helper()
	h.waitUntil("the status "+string(phase)+" "+text, func() bool {
		s = h.lastStatus()
		return s.Phase == phase && strings.Contains(s.Reason, text)
	})
	return s
}

func (h *hostSide) tryCall(c custody.Call) (r custody.Reply) {
	h.Helper()
	stream, err := h.conn.Custody()
	h.Must(err)
	defer stream.Close()
	written := custody.WriteMessage(stream, c) // may fail although it arrived, if the call ends the VM
	if err := custody.ReadMessage(stream, custody.MaxMessage, &r); err != nil {
		h.Fatal(errors.Join(written, err))
	}
	return r
}

func (h *hostSide) call(c custody.Call) custody.State {
	h.Helper()
	r := h.tryCall(c)
	if r.Error != "" {
		h.Fatal(r.Error)
	}
	return r.State
}

// endorse starts a guest as a simulating node does, and returns its request for the key.
func (h *hostSide) endorse(node custodytest.Host) custody.Request {
	h.Helper()
	key := h.call(custody.Call{Start: &node.Start}).Evidence.GuestKey
	hardware, err := h.Attest(node, custody.ReportData(key))
	h.Must(err)
	state := h.call(custody.Call{Endorsement: &custody.Endorsement{
		Report: hardware.Report, Certificates: hardware.Certificates, Node: custodytest.Key(node.Node), Signature: custody.SignGuestKey(custodytest.PrivateKey(node.Node), node.Start.Launch, key),
	}})
	return custody.Request{Instance: h.Instance, Evidence: *state.Evidence, Roots: node.Start.Roots}
}

func (h *hostSide) askOwner(r custody.Request, marks [][]byte) (custody.Answer, error) {
	owner := custody.NewOwner(h.Network.ID(), h.Network.Root, custodytest.PrivateKey("owner"), h.Vendor())
	h.Must(owner.Learn(custody.News{Statements: h.News().Statements, Marks: marks}))
	return owner.Answer(r)
}

func (h *hostSide) unlock(node custodytest.Host, marks ...[]byte) {
	h.Helper()
	answer, err := h.askOwner(h.endorse(node), marks)
	h.Must(err)
	h.call(custody.Call{Answer: &answer})
}

type halfCloser interface {
	net.Conn
	CloseWrite() error
}

func (h *hostSide) openAs(who string, r ownerstream.Request) (halfCloser, error) {
	stream, err := h.conn.Owner()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(h.Context(), patience)
	defer cancel()
	r.Slot = h.slot
	c, err := ownerstream.Open(ctx, stream, custodytest.PrivateKey(who), h.Spec().Grant.Key, r)
	if err != nil {
		return nil, err
	}
	return c, c.SetDeadline(time.Now().Add(patience))
}

func (h *hostSide) open(r ownerstream.Request) halfCloser {
	h.Helper()
	c, err := h.openAs("owner", r)
	h.Must(err)
	return c
}

func (h *hostSide) fullStatus() (s guestwire.Status) {
	h.Helper()
	c := h.open(ownerstream.Request{Status: true})
	defer c.Close()
	h.Must(json.NewDecoder(c).Decode(&s))
	return s
}

func (h *hostSide) readLogs() (text string) {
	h.Helper()
	c := h.open(ownerstream.Request{Logs: &ownerstream.LogOptions{}})
	defer c.Close()
	for lines := json.NewDecoder(c); ; {
		var line ownerstream.LogLine
		h.Must(lines.Decode(&line))
		if line.End {
			return text
		} else if line.Time.IsZero() {
			h.Fatalf("the line %q has no time", line.Text)
		}
		text += string(line.Text) + "\n"
	}
}

// tryRun runs a script as the owner, and returns its output.
func (h *hostSide) tryRun(script string) (string, error) {
	c, err := h.openAs("owner", ownerstream.Request{Exec: &guestwire.ExecRequest{Argv: []string{"/bin/sh", "-c", script}}})
	if err != nil {
		return "", err
	}
	var out bytes.Buffer
	_, err = guestwire.RunExec(h.Context(), c, guestwire.ExecIO{Stdout: &out, Stderr: &out})
	return strings.TrimSpace(out.String()), err
}

// expect runs a script, and checks that its output contains want.
func (h *hostSide) expect(script, want string) {
	h.Helper()
	if out, err := h.tryRun(script); err != nil || !strings.Contains(out, want) {
		h.Errorf("%s\nprinted %q (%v), want %q", script, out, err, want)
	}
}

// runAsHost returns the result of a command that the host itself asks for.
func (h *hostSide) runAsHost(argv ...string) (int, error) {
	c, err := h.conn.Exec(guestwire.ExecRequest{Argv: argv, Codes: true})
	h.Must(err)
	return guestwire.RunExec(h.Context(), c, guestwire.ExecIO{Stdout: io.Discard, Stderr: io.Discard})
}

// grantTime lies far in the future, so a guest's own clock is too early.
const grantTime = 4_000_000_000
