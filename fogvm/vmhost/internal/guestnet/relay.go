package guestnet

import (
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/internal/panics"
)

// CloseWrite ends the sending half of a connection, or all of it if it has no halves.
func CloseWrite(c net.Conn) error {
	if h, ok := c.(interface{ CloseWrite() error }); ok {
		return h.CloseWrite()
	}
	return c.Close()
}

// Relay moves bytes both ways until both directions have ended, passing half
// closes on, and closes both ends. If the transfer breaks, it calls abort for each end.
func Relay(a, b net.Conn, abort func(net.Conn)) {
	var both sync.WaitGroup
	move := func(to, from net.Conn) {
		defer panics.Contain(panics.Stream, func(error) {
			defer b.Close()
			a.Close()
		})
		if err := copyStream(to, from); err != nil {
			// If one direction breaks, end the other too.
			abort(a)
			abort(b)
			return
		}
		// The peer may be gone already, which the other direction notices.
		_ = CloseWrite(to)
	}
	both.Go(func() { move(a, b) })
	both.Go(func() { move(b, a) })
	both.Wait()
	a.Close()
	b.Close()
}

// segmentBytes is the content of the largest TCP segment, whose headers have 52 bytes.
const segmentBytes = mtu - 52

var (
	bulkBuffers    = sync.Pool{New: func() any { return new(make([]byte, 8*segmentBytes)) }}
	segmentBuffers = sync.Pool{New: func() any { return new(make([]byte, segmentBytes)) }}
	busyStreams    atomic.Int64
)

// takeBuffer gives bulk buffers only to a few streams at once, because each slow reader keeps its buffer.
func takeBuffer() (_ []byte, release func()) {
	const few = 32
	pool := &bulkBuffers
	if busyStreams.Add(1) > few {
		pool = &segmentBuffers
	}
	b := pool.Get().(*[]byte)
	return *b, func() {
		pool.Put(b)
		busyStreams.Add(-1)
	}
}

// copyStream is io.Copy with a large buffer while data is waiting, and a small one otherwise. A guest
// may have thousands of idle connections.
func copyStream(to io.Writer, from io.Reader) error {
	const busy = 16 << 10       // after a shorter read, the next is likely to wait
	small := make([]byte, 4000) // few messages have exactly this size
	for {
		n, err := copyOnce(to, from, small)
		if n == len(small) && err == nil {
			bulk, release := takeBuffer()
			for n = busy; n >= busy && err == nil; {
				n, err = copyOnce(to, from, bulk)
			}
			release()
		}
		if err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
	}
}

func copyOnce(to io.Writer, from io.Reader, buf []byte) (int, error) {
	n, err := from.Read(buf)
	if n > 0 {
		if _, err := to.Write(buf[:n]); err != nil {
			return n, err
		}
	}
	return n, err
}

// maxUDP is the largest UDP payload over IPv4.
const maxUDP = 1<<16 - 1 - 20 - 8

// datagramIdle ends a silent UDP flow into the guest, whose client may have disappeared.
const datagramIdle = 5 * time.Minute

// RelayDatagrams copies datagrams between a UDP flow and a stream, where each has a two-byte length
// prefix. It closes both when either ends.
func RelayDatagrams(stream, flow net.Conn) {
	var both sync.WaitGroup
	move := func(next func() error) {
		defer panics.Contain(panics.Packet, nil)
		defer flow.Close()
		defer stream.Close()
		for next() == nil {
		}
	}
	in, out := make([]byte, 1<<16), make([]byte, 2+maxUDP)
	if flow.SetReadDeadline(time.Now().Add(datagramIdle)) != nil {
		flow.Close() // it has ended
	}
	both.Go(func() {
		move(func() error {
			if _, err := io.ReadFull(stream, in[:2]); err != nil {
				return err
			}
			n := binary.BigEndian.Uint16(in)
			if _, err := io.ReadFull(stream, in[:n]); err != nil {
				return err
			}
			if n > maxUDP {
				return errors.New("the datagram is too long")
			}
			if _, err := flow.Write(in[:n]); errors.Is(err, net.ErrClosed) {
				return err // any other error only loses this datagram
			}
			return flow.SetReadDeadline(time.Now().Add(datagramIdle))
		})
	})
	both.Go(func() {
		move(func() error {
			n, err := flow.Read(out[2:])
			if err != nil {
				return err
			}
			binary.BigEndian.PutUint16(out, uint16(n))
			_, err = stream.Write(out[:2+n])
			return err
		})
	})
	both.Wait()
}
