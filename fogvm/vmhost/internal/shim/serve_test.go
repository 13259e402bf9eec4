package shim

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/internal/panics"
)

// failingListener has no descriptor for the first connections.
type failingListener struct {
	net.Listener
	left atomic.Int32
}

func (l *failingListener) Accept() (net.Conn, error) {
	if l.left.Add(-1) >= 0 {
		return nil, &net.OpError{Op: "accept", Err: os.NewSyscallError("accept4", syscall.EMFILE)}
	}
	return l.Listener.Accept()
}

func TestShimServesAfterAcceptFailed(t *testing.T) {
	dir := t.TempDir()
	inner, err := shimwire.ListenIn(dir, shimwire.Socket)
	if err != nil {
		t.Fatal(err)
	}
	l := &failingListener{Listener: inner}
	l.left.Store(3)
	stop := serveShim(t, l, nil)
	c, err := shimwire.Open(t.Context(), dir, shimwire.Request{Op: shimwire.OpStatus})
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
	stop()
}

// serveShim runs a shim without a VM on l, until stop is called. n may be nil.
func serveShim(t *testing.T, l net.Listener, n *guestnet.Network) (stop func()) {
	s := &shim{log: slog.New(slog.DiscardHandler), watchers: map[chan struct{}]struct{}{}, ended: make(chan struct{}), net: n}
	ctx, cancel := context.WithCancel(t.Context())
	served := make(chan struct{})
	go func() {
		s.serve(ctx, l)
		close(served)
	}()
	return func() {
		cancel()
		<-served
	}
}

// If the shim crashed, its VM would end too.
func TestPanicInAShimEndsOnlyOneRequest(t *testing.T) {
	before := panics.Counts()[panics.Stream]
	dir := t.TempDir()
	l, err := shimwire.ListenIn(dir, shimwire.Socket)
	if err != nil {
		t.Fatal(err)
	}
	// A network without a stack panics on a dial.
	stop := serveShim(t, l, &guestnet.Network{})
	if c, err := shimwire.Open(t.Context(), dir, shimwire.Request{Op: shimwire.OpDial, Port: 80}); err == nil || c != nil {
		t.Errorf("connection %v, error %v", c, err)
	}
	c, err := shimwire.Open(t.Context(), dir, shimwire.Request{Op: shimwire.OpStatus})
	if err != nil {
		t.Fatalf("the request after the panic failed: %v", err)
	}
	c.Close()
	stop()
	if n := panics.Counts()[panics.Stream] - before; n != 1 {
		t.Errorf("counted %d", n)
	}
}

func TestAShimWithoutAVMRefusesEveryStream(t *testing.T) {
	dir := t.TempDir()
	l, err := shimwire.ListenIn(dir, shimwire.Socket)
	must(t, err)
	defer serveShim(t, l, nil)()
	for _, req := range []shimwire.Request{{Op: shimwire.OpDial, Port: 9}, {Op: shimwire.OpDialUDP, Port: 9}, {Op: shimwire.OpExec}, {Op: shimwire.OpMeshNews}} {
		if _, err := shimwire.Open(t.Context(), dir, req); err == nil {
			t.Errorf("the shim has accepted %s", req.Op)
		}
	}
}

func TestAnAdoptedShimLearnsTheHostsNewPublicAddress(t *testing.T) {
	dir := t.TempDir()
	l, err := shimwire.ListenIn(dir, shimwire.Socket)
	must(t, err)
	s := &shim{log: slog.New(slog.DiscardHandler), watchers: map[chan struct{}]struct{}{}, ended: make(chan struct{})}
	s.spec.PublicAddresses = []netip.Addr{netip.MustParseAddr("203.0.113.7")}
	go s.serve(t.Context(), l)
	for _, now := range [][]netip.Addr{{netip.MustParseAddr("203.0.113.8")}, nil} {
		c, err := shimwire.Open(t.Context(), dir, shimwire.Request{Op: shimwire.OpStatus, Adopts: true, Public: now})
		must(t, err)
		must(t, c.Close())
		if !slices.Equal(s.publicAddresses(), now) {
			t.Errorf("the guest's filter has %v, want %v", s.publicAddresses(), now)
		}
	}
}
