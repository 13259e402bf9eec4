package guestnet

import (
	"io"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"

	"github.com/formthefog/formation/internal/testing/testwait"
)

func TestSlowReadersShareALimitedMemory(t *testing.T) {
	var resets atomic.Int32
	n, err := newNetwork(defaultLimits, Config{Logger: slog.New(slog.DiscardHandler), OnLimit: func(string) { resets.Add(1) }})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	n.forward.buffers.limit = 16 << 20
	l, err := gonet.ListenTCP(guestOn(t, n), tcpip.FullAddress{Port: echoPort}, ipv4.ProtocolNumber)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	download := func(bytes int64) net.Conn {
		c, err := n.DialTCP(t.Context(), echoPort)
		if err != nil {
			t.Fatal(err)
		}
		inGuest, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		go func() { _, _ = io.Copy(inGuest, endless{}) }() // ends with the network
		if _, err := io.CopyN(io.Discard, c, bytes); err != nil && resets.Load() == 0 {
			t.Fatal(err)
		}
		return c
	}
	first := download(1)
	for range 24 { // with the usual buffers, these would exceed the limit
		download(512 << 10)
	}
	if _, err := io.CopyN(io.Discard, first, 4<<20); err != nil || resets.Load() > 0 {
		t.Fatalf("%d connections were reset, and the first ends with %v", resets.Load(), err)
	}
	testwait.Until(t, time.Minute, "the limit is reached", func() bool {
		for range 10 {
			download(1)
		}
		return resets.Load() > 0
	})
}
