// Package nbd serves one disk to one client by the Network Block Device protocol: the fixed newstyle
// handshake, flush, FUA, trim, write-zeroes, structured replies and block status.
//
// Guarantees:
//   - Reads and writes go on while a flush waits, and reads also while writes wait.
//   - A client can make the server hold at most maxInFlight buffers of MaxPayload bytes, and cannot
//     make it reach outside the disk.
//
// The Go libraries for NBD answer one request at a time, and lack block status.
//
// The server has no TLS and no access control: the caller hands it a private connection. Zeros always become
// holes, even if the client asks for allocated ones.
package nbd

import (
	"bufio"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"syscall"
)

// Disk is what a client reads and writes. Its methods are called concurrently, with ranges that lie
// inside the disk and are not empty. They must not keep p. The client gets ENOSPC for an error that
// means a lack of space, and EIO for any other.
type Disk interface {
	// Size is read once for each connection.
	Size() int64
	ReadAt(p []byte, off int64) error
	// ReadCached is ReadAt if that needs no wait and succeeds, and reports whether it has read.
	ReadCached(p []byte, off int64) bool
	WriteAt(p []byte, off int64) error
	// WriteWouldWait reports whether WriteAt would now wait for more than the host's cache.
	WriteWouldWait() bool
	Zero(off, n int64) error
	// Flush makes all writes durable that have returned.
	Flush() error
	// Extent describes the first 1 to n bytes at off. A hole reads as zeros.
	Extent(off, n int64) (length int64, hole bool, err error)
}

// MaxPayload limits the data of one read or write. The handshake tells the client.
const MaxPayload = 1 << 20

const (
	maxInFlight = 32 // QEMU sends at most 16 requests at once
	// inputBuffer lets one system call fetch a request with its data, or several requests.
	inputBuffer = 128 << 10
)

// session is one connection.
type session struct {
	conn io.ReadWriteCloser
	in   *bufio.Reader
	disk Disk
	size uint64

	structured  bool // the client understands structured replies
	blockStatus bool // the client has selected allocationContext

	slots         chan struct{} // one value for each request in flight
	requests      sync.WaitGroup
	waitingWrites atomic.Int32 // a further write would wait behind them

	sending sync.Mutex
	sendErr error // the first
}

// Serve answers a client until it disconnects, which is no error, or breaks the protocol. It waits for
// its calls of disk to return, and closes conn.
func Serve(conn io.ReadWriteCloser, disk Disk) error {
	defer conn.Close()
	s := &session{conn: conn, in: bufio.NewReaderSize(conn, inputBuffer), disk: disk, size: uint64(disk.Size()), slots: make(chan struct{}, maxInFlight)}
	err := s.negotiate()
	if err == nil {
		err = s.serveRequests()
	}
	if !errors.Is(err, errDisconnect) {
		conn.Close() // nobody will read the replies
	}
	s.requests.Wait()
	for _, left := range []error{errDisconnect, io.EOF, io.ErrUnexpectedEOF, io.ErrClosedPipe, syscall.EPIPE, syscall.ECONNRESET} {
		if errors.Is(err, left) || errors.Is(s.sendErr, left) && !errors.Is(err, ErrProtocol) {
			return nil
		}
	}
	return err
}

// ErrProtocol means that the client sent something after which the stream cannot go on.
var ErrProtocol = errors.New("the NBD client broke the protocol")

// errDisconnect means that the client has announced its end.
var errDisconnect = errors.New("disconnect")

// send writes one whole message. After an error it closes the connection, which ends Serve.
func (s *session) send(message []byte) {
	s.sending.Lock()
	defer s.sending.Unlock()
	if s.sendErr != nil {
		return
	}
	if _, s.sendErr = s.conn.Write(message); s.sendErr != nil {
		s.conn.Close()
	}
}
