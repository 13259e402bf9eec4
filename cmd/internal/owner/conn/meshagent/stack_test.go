package meshagent

import (
	"context"
	"io"
	"net"
	"net/netip"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
)

// linkedStacks returns two connected stacks. After cut, the link drops everything.
func linkedStacks(t *testing.T) (a, b *userStack, cut func()) {
	t.Helper()
	var isCut atomic.Bool
	open := func(address string) *userStack {
		s, err := newStack([]netip.Addr{netip.MustParseAddr(address)})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = s.Close() }) // always returns nil
		return s
	}
	a, b = open("fd00::1"), open("fd00::2")
	carry := func(from, to *userStack) {
		packet, sizes := [][]byte{make([]byte, MTU)}, []int{0}
		for {
			if _, err := from.Read(packet, sizes, 0); err != nil {
				return
			}
			if isCut.Load() {
				continue
			}
			if _, err := to.Write([][]byte{packet[0][:sizes[0]]}, 0); err != nil {
				t.Error(err)
			}
		}
	}
	go carry(a, b)
	go carry(b, a)
	return a, b, func() { isCut.Store(true) }
}

// A connection to a vanished guest times out, even without traffic.
func TestConnectionToVanishedGuestTimesOut(t *testing.T) {
	a, b, cut := linkedStacks(t)
	a.keepAlive = keepAlive{idle: 50 * time.Millisecond, interval: 50 * time.Millisecond, count: 3}
	at, protocol := fullAddress(netip.MustParseAddrPort("[fd00::2]:22"))
	l, err := gonet.ListenTCP(b.stack, at, protocol)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	accepted := make(chan net.Conn, 1)
	go func() {
		c, err := l.Accept()
		if err != nil {
			t.Error(err)
		}
		accepted <- c
	}()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	c, err := a.dial(ctx, netip.MustParseAddrPort("[fd00::2]:22"))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	guest := <-accepted
	defer guest.Close()

	// Wait longer than the keepalive limit. The guest answers probes, so the connection stays.
	hello := time.AfterFunc(time.Second, func() { _, _ = guest.Write([]byte("x")) }) // Read below sees it
	defer hello.Stop()
	if _, err := io.ReadFull(c, make([]byte, 1)); err != nil {
		t.Fatalf("the connection ended while the guest was still alive: %v", err)
	}
	cut()
	ended := make(chan error, 1)
	go func() { _, err := c.Read(make([]byte, 1)); ended <- err }()
	select {
	case err := <-ended:
		if err == nil {
			t.Error("a read succeeded after the guest was gone")
		}
	case <-time.After(10 * time.Second):
		t.Error("the connection was still open 10 s after the guest was gone")
	}
}

// The client has left, and the guest neither sends nor closes.
func TestHalfClosedConnectionsEnd(t *testing.T) {
	client, near := tcpPair(t)
	far, guest := tcpPair(t)
	ended := make(chan error, 1)
	const quiet = 300 * time.Millisecond
	go func() { ended <- spliceWithTimeout(near, far, quiet) }()
	if err := client.CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if _, err := guest.Read(make([]byte, 1)); err != io.EOF {
		t.Fatalf("the guest's read returned %v, want EOF", err)
	}
	for range 6 { // a guest that keeps sending is read to the end
		time.Sleep(quiet / 3)
		if _, err := guest.Write([]byte("x")); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := io.ReadFull(client, make([]byte, 6)); err != nil {
		t.Errorf("the guest's reply was cut off: %v", err)
	}
	select {
	case <-ended:
	case <-time.After(10 * time.Second):
		t.Error("the half-closed connection was still open after 10 s")
	}
}

// hungUp is a connection whose client has left, so a half-close fails.
type hungUp struct{ *net.TCPConn }

func (hungUp) CloseWrite() error {
	return &net.OpError{Op: "close", Net: "tcp", Err: os.NewSyscallError("shutdown", syscall.ENOTCONN)}
}

// Many protocols let a client close without waiting for the guest, so that is not an error.
func TestClientsThatHangUpFirst(t *testing.T) {
	client, near := tcpPair(t)
	far, guest := tcpPair(t)
	ended := make(chan error, 1)
	go func() { ended <- spliceWithTimeout(hungUp{near}, far, time.Minute) }()
	if err := client.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := guest.Read(make([]byte, 1)); err != io.EOF {
		t.Fatalf("the guest's read returned %v, want EOF", err)
	}
	if err := guest.Close(); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; err != nil {
		t.Errorf("a client that closed first caused an error: %v", err)
	}
}

func tcpPair(t *testing.T) (a, b *net.TCPConn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	out, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	in, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = out.Close(), in.Close() })
	return out.(*net.TCPConn), in.(*net.TCPConn)
}
