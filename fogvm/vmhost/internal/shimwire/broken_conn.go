package shimwire

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
)

// A connection into a guest passes through a unix socket between the shim and the Manager. Such a
// socket cannot signal a reset, so a client could mistake a VM's death for the end of a response.
// The shim therefore marks a broken connection with one extra byte that carries a file descriptor.
// It does so only if the request has Marks.

// markTimeout limits the wait for a client that does not read.
const markTimeout = time.Second

// AnyFile provides the descriptor for the mark. A shim calls it while it can still open files.
var AnyFile = sync.OnceValues(func() (*os.File, error) { return os.Open(os.DevNull) })

// markBroken sends the mark. If that fails, the client sees a normal end of stream.
func markBroken(c *net.UnixConn) {
	file, err := AnyFile()
	if err != nil || c.SetWriteDeadline(time.Now().Add(markTimeout)) != nil {
		return
	}
	_, _, _ = c.WriteMsgUnix([]byte{0}, unix.UnixRights(int(file.Fd())), nil) // the client may be gone
}

// markedConn is the Manager's end. After the mark, Read returns ECONNRESET.
type markedConn struct {
	*net.UnixConn
	broken bool
}

// Read is not safe for concurrent use.
func (c *markedConn) Read(p []byte) (int, error) {
	if c.broken {
		return 0, syscall.ECONNRESET
	}
	var with [64]byte
	n, m, _, _, err := c.ReadMsgUnix(p, with[:])
	if errors.Is(err, io.EOF) {
		return 0, io.EOF // readers compare with ==
	}
	if m == 0 {
		return max(n, 0), err // unlike Read, ReadMsgUnix may return -1 with an error
	}
	c.broken = true
	messages, err := unix.ParseSocketControlMessage(with[:m])
	for i := range messages {
		files, _ := unix.ParseUnixRights(&messages[i]) // none for other message types
		for _, fd := range files {
			unix.Close(fd)
		}
	}
	if n--; n > 0 && err == nil {
		return n, nil
	}
	return max(n, 0), syscall.ECONNRESET
}

// AbortConn closes a connection, and marks it as broken if the other side understands the mark.
func AbortConn(c net.Conn) {
	if l, ok := c.(*Conn); ok && l.Marks.Load() {
		if u, ok := l.Conn.(*net.UnixConn); ok {
			l.marking.Do(func() { markBroken(u) }) // a second caller must not close c before the mark
		}
	}
	c.Close()
}

// Relay is guestnet.Relay for a connection that may understand the mark.
func Relay(a, b net.Conn) { guestnet.Relay(a, b, AbortConn) }
