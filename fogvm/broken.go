package fogvm

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A connection into a guest goes through a unix socket between the shim and the Manager. Such
// a socket has one kind of end. So that a client does not take the end of a machine for that
// of an answer, the shim marks the end of a connection that broke: by one more byte, which has
// a file with it. Both sides are of a version that does so, or neither does.

// markTime is how long a client that reads nothing holds up the mark.
const markTime = time.Second

// anyFile goes with the mark.
var anyFile = sync.OnceValues(func() (*os.File, error) { return os.Open(os.DevNull) })

// markBroken sends the mark. Without it the end looks like any other.
func markBroken(c *net.UnixConn) {
	file, err := anyFile()
	if err != nil || c.SetWriteDeadline(time.Now().Add(markTime)) != nil {
		return
	}
	_, _, _ = c.WriteMsgUnix([]byte{0}, unix.UnixRights(int(file.Fd())), nil) // the client may be gone
}

// markedConn is the Manager's side. After the mark its Read fails as that of a connection that
// the other side has reset.
type markedConn struct {
	*net.UnixConn
	broken bool
}

// Read is for one goroutine at a time.
func (c *markedConn) Read(p []byte) (int, error) {
	if c.broken {
		return 0, syscall.ECONNRESET
	}
	var with [64]byte
	n, m, _, _, err := c.ReadMsgUnix(p, with[:])
	if errors.Is(err, io.EOF) {
		return 0, io.EOF // readers compare it
	}
	if m == 0 {
		return max(n, 0), err // unlike Read, ReadMsgUnix may give -1 with an error
	}
	c.broken = true
	messages, err := unix.ParseSocketControlMessage(with[:m])
	for i := range messages {
		files, _ := unix.ParseUnixRights(&messages[i]) // none, if it is something else
		for _, fd := range files {
			unix.Close(fd)
		}
	}
	if n--; n > 0 && err == nil {
		return n, nil
	}
	return max(n, 0), syscall.ECONNRESET
}

// breakOff ends a connection in the middle, where its other side can tell that.
func breakOff(c net.Conn) {
	if l, ok := c.(*lineConn); ok && l.marks.CompareAndSwap(true, false) {
		if u, ok := l.Conn.(*net.UnixConn); ok {
			markBroken(u)
		}
	}
	c.Close()
}
