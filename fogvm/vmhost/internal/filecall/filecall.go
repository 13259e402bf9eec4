// Package filecall lets a confined process call a privileged one, which may answer with open files.
//
// Guarantees: the server bounds the size and the number of requests, and accepts no descriptor. An
// error keeps its text, its errno and its code. Calls do not wait for each other, up to maxCalls.
// The package does not decide what a caller may have.
package filecall

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/codes"
)

const (
	maxMessageBytes = 64 << 10
	maxFiles        = 16
	maxCalls        = 64
)

// ErrEnded means that the server is gone.
var ErrEnded = errors.New("the privileged process has ended")

// message is one packet, in JSON.
type message[Body any] struct {
	ID      uint64   `json:"id"`
	Body    Body     `json:"body"`
	Failure *failure `json:"failure,omitempty"`
}

type failure struct {
	Text  string        `json:"text"`
	Errno syscall.Errno `json:"errno,omitempty"`
	Code  codes.Code    `json:"code"`
}

func failureOf(err error) *failure {
	errno, _ := errors.AsType[syscall.Errno](err)
	return &failure{err.Error(), errno, codes.Of(err)}
}

func (f *failure) Error() string { return f.Text }

func (f *failure) Unwrap() error {
	if f.Errno == 0 {
		return nil
	}
	return f.Errno
}

// Pair returns the server's end of a new connection, and the file to pass to the client.
func Pair() (server *net.UnixConn, client *os.File, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, os.NewSyscallError("socketpair", err)
	}
	client = os.NewFile(uintptr(fds[1]), "calls")
	if server, err = takeConn(os.NewFile(uintptr(fds[0]), "calls")); err != nil {
		return nil, nil, errors.Join(err, client.Close())
	}
	return server, client, nil
}

// SocketPair returns two connected stream sockets, as files that can be passed on.
func SocketPair() (mine, theirs *os.File, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("socketpair: %w", err)
	}
	return os.NewFile(uintptr(fds[0]), "shim"), os.NewFile(uintptr(fds[1]), "qemu"), nil
}

func takeConn(f *os.File) (*net.UnixConn, error) {
	defer f.Close()
	conn, err := net.FileConn(f)
	if err != nil {
		return nil, err
	}
	return conn.(*net.UnixConn), nil
}

// Handler answers one request. Its caller owns the files, of which there are none after an error.
type Handler[Request, Reply any] func(Request) (Reply, []*os.File, error)

// Serve answers requests until the client leaves or sends a malformed one. It then closes conn. Calls
// of handle may still be running.
func Serve[Request, Reply any](conn *net.UnixConn, handle Handler[Request, Reply]) error {
	defer conn.Close()
	turns, buf := make(chan struct{}, maxCalls), make([]byte, maxMessageBytes+1)
	for {
		turns <- struct{}{}
		n, err := conn.Read(buf) // the kernel closes descriptors that nobody receives
		if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
			return nil
		} else if err != nil {
			return err
		} else if n > maxMessageBytes {
			return fmt.Errorf("a request has more than %d bytes", maxMessageBytes)
		}
		var request message[Request]
		if err := json.Unmarshal(buf[:n], &request); err != nil {
			return fmt.Errorf("a request is malformed: %w", err)
		}
		go func() {
			defer func() { <-turns }()
			body, files, err := handle(request.Body)
			defer CloseFiles(files)
			if err == nil {
				err = send(conn, message[Reply]{ID: request.ID, Body: body}, files)
			}
			if err != nil && send(conn, message[Reply]{ID: request.ID, Failure: failureOf(err)}, nil) != nil {
				conn.Close() // or the client would wait for ever
			}
		}()
	}
}

func send[Body any](conn *net.UnixConn, m message[Body], files []*os.File) error {
	data, err := json.Marshal(m)
	if err != nil {
		return err
	}
	if len(data) > maxMessageBytes || len(files) > maxFiles {
		return fmt.Errorf("a message has %d bytes and %d files; the limits are %d and %d", len(data), len(files), maxMessageBytes, maxFiles)
	}
	var fds []int
	var rights []byte
	for _, f := range files {
		fds = append(fds, int(f.Fd()))
		rights = unix.UnixRights(fds...)
	}
	_, _, err = conn.WriteMsgUnix(data, rights, nil)
	return err
}

// CloseFiles closes descriptors that were only passed on, and so have no unwritten data.
func CloseFiles(files []*os.File) {
	for _, f := range files {
		f.Close()
	}
}

type answer[Reply any] struct {
	body  Reply
	files []*os.File
	err   error
}

type client[Request, Reply any] struct {
	conn *net.UnixConn

	mu      sync.Mutex
	lastID  uint64
	waiting map[uint64]chan answer[Reply] // nil once the server is gone
}

// Dial takes the client's file of a Pair, and returns the server's Handler. That is safe for
// concurrent use.
func Dial[Request, Reply any](file *os.File) (Handler[Request, Reply], error) {
	conn, err := takeConn(file)
	if err != nil {
		return nil, err
	}
	c := &client[Request, Reply]{conn: conn, waiting: map[uint64]chan answer[Reply]{}}
	go c.deliverAnswers()
	return c.call, nil
}

func (c *client[Request, Reply]) call(request Request) (none Reply, _ []*os.File, _ error) {
	answered := make(chan answer[Reply], 1)
	c.mu.Lock()
	c.lastID++
	id, ended := c.lastID, c.waiting == nil
	if !ended {
		c.waiting[id] = answered
	}
	c.mu.Unlock()
	if ended {
		return none, nil, ErrEnded
	}
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.waiting, id)
	}()
	if err := send(c.conn, message[Request]{ID: id, Body: request}, nil); err != nil {
		return none, nil, err
	}
	a, ok := <-answered
	if !ok {
		return none, nil, ErrEnded
	}
	return a.body, a.files, a.err
}

func (c *client[Request, Reply]) deliverAnswers() {
	buf, rights := make([]byte, maxMessageBytes), make([]byte, unix.CmsgSpace(4*maxFiles))
	for {
		var m message[Reply]
		n, rightsBytes, flags, _, err := c.conn.ReadMsgUnix(buf, rights)
		if err != nil || json.Unmarshal(buf[:n], &m) != nil {
			break
		}
		a := answer[Reply]{body: m.Body, files: filesIn(rights[:rightsBytes])}
		if m.Failure != nil {
			a.err = m.Failure.Code.Wrap(m.Failure)
		} else if flags&unix.MSG_CTRUNC != 0 {
			CloseFiles(a.files)
			a.files, a.err = nil, fmt.Errorf("receive a file: %w", syscall.EMFILE)
		}
		c.mu.Lock()
		if answered := c.waiting[m.ID]; answered != nil {
			answered <- a
		}
		c.mu.Unlock()
	}
	c.conn.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, answered := range c.waiting {
		close(answered)
	}
	c.waiting = nil
}

func filesIn(rights []byte) (files []*os.File) {
	messages, _ := unix.ParseSocketControlMessage(rights) // the kernel has written them
	for i := range messages {
		fds, _ := unix.ParseUnixRights(&messages[i]) // none for other message types
		for _, fd := range fds {
			files = append(files, os.NewFile(uintptr(fd), "received file"))
		}
	}
	return files
}
