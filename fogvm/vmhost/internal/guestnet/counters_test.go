package guestnet

import (
	"io"
	"testing"

	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
)

func TestCountersCountEachDirection(t *testing.T) {
	t.Parallel()
	n, s := guestStack(t, defaultLimits, echoes(t))
	c, err := gonet.DialContextTCP(t.Context(), s, somewhere(80), ipv4.ProtocolNumber)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	const size = 100_000
	if _, err := c.Write(make([]byte, size)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.CopyN(io.Discard, c, size); err != nil {
		t.Fatal(err)
	}
	n.Close()
	got := n.Counters()
	if got.SentBytes < size || got.ReceivedBytes < size || got.SentPackets < 2 || got.ReceivedPackets < 2 ||
		got.SentPackets > got.SentBytes/42 || got.ReceivedPackets > got.ReceivedBytes/42 {
		t.Errorf("after one connection with %d bytes each way: %+v", size, got)
	}
	if use := n.Use(); use.Sent < size || use.Received < size || use.Connections != 1 {
		t.Errorf("the limits have counted %+v", use)
	}
}
