package guestnet

import (
	"context"
	"encoding/json"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func echoingNetwork(t *testing.T) *Network {
	n, err := NewNetwork(Config{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Close)
	outside := echoes(t)
	n.forward.host, n.forward.dial = noHost, func(_ context.Context, network, _ string) (net.Conn, error) {
		return net.Dial(network, outside[network])
	}
	return n
}

func TestAnotherNetworkResetsAnIdleConnection(t *testing.T) {
	checkReset(t, netip.MustParseAddrPort("192.0.2.7:80"))
	checkReset(t, netip.MustParseAddrPort("[2001:db8::7]:80"))
}

func checkReset(t *testing.T, to netip.AddrPort) {
	old, next := echoingNetwork(t), echoingNetwork(t)
	var network atomic.Pointer[Network] // the one that has the guest's card
	network.Store(old)
	host, nic := net.Pipe()
	old.wire.setNIC(host)
	served := make(chan error, 1)
	go func() {
		for frames := (&filteredNIC{Conn: host}); ; {
			frame, err := frames.nextFrame()
			if err != nil {
				served <- err
				return
			}
			network.Load().handleGuestFrame(frame, gatewayLink)
		}
	}()
	guest := guestAt(t, nic, served)
	c, err := dialAsGuest(t.Context(), guest, to)
	if err != nil || !echoed(c, time.Minute) {
		t.Fatalf("no connection: %v", err)
	}
	open := old.Connections()
	if len(open) != 1 || open[0].Remote != to {
		t.Fatalf("the network lists %v", open)
	}

	old.wire.setNIC(nil)
	next.wire.setNIC(host)
	network.Store(next)
	if err := next.Reset(open); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Read(make([]byte, 1)); err == nil || !strings.Contains(err.Error(), "reset") {
		t.Errorf("the guest's read ended with %v, want a reset", err)
	}
}

func TestListOfConnectionsFitsInAMessage(t *testing.T) {
	longest := Connection{65535, netip.MustParseAddrPort("203.200.113.255:65535")}
	if text, err := json.Marshal(slices.Repeat([]Connection{longest}, maxConnections)); err != nil || len(text) > 56<<10 {
		t.Errorf("%d bytes, %v", len(text), err)
	}
}
