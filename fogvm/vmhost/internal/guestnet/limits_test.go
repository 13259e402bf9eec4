package guestnet

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
)

// endless is a connection that reads and writes any amount at once.
type endless struct{ net.Conn }

func (endless) Read(p []byte) (int, error)  { return len(p), nil }
func (endless) Write(p []byte) (int, error) { return len(p), nil }

func limitedForwarder(t *testing.T, l Limits, onFlow func(Flow)) *forwarder {
	f := newForwarder(defaultLimits, Config{Egress: mustParsePrefixes("192.0.2.0/24"), Limits: l, OnFlow: onFlow, Logger: slog.New(slog.DiscardHandler)})
	f.host, f.dial = noHost, func(context.Context, string, string) (net.Conn, error) { return endless{}, nil }
	t.Cleanup(f.end)
	return f
}

func TestConnectionsShareTheSpeedOfEachDirection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := limitedForwarder(t, Limits{SendSpeed: 1e6, ReceiveSpeed: 2e6}, nil)
		var moved [4]atomic.Int64
		for i, move := range []func([]byte) (int, error){f.shapeStream(endless{}).Read, f.shapeDatagrams(endless{}).Read, f.shapeStream(endless{}).Write, f.shapeStream(endless{}).Write} {
			go func() {
				for buf := make([]byte, []int{256 << 10, 5000, 100_000, 10_000}[i]); ; {
					n, err := move(buf)
					moved[i].Add(int64(n))
					if err != nil {
						return
					}
				}
			}()
		}
		check := func(want ...float64) {
			t.Helper()
			<-time.After(time.Second) // the burst, or the former limit
			for i := range moved {
				moved[i].Store(0)
			}
			<-time.After(10 * time.Second)
			for i := range moved {
				if got := float64(moved[i].Load()) / 10; math.Abs(got/want[i]-1) > 0.05 {
					t.Errorf("connection %d moves %.0f bytes a second, want %.0f", i, got, want[i])
				}
			}
		}
		check(5e5, 5e5, 1e6, 1e6)
		f.shaper.set(Limits{SendSpeed: 1e6, ReceiveSpeed: 1e6})
		check(5e5, 5e5, 5e5, 5e5)
	})
}

func TestMeshCountsForTheSpeed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Mesh
		m.shaper.Store(&limitedForwarder(t, Limits{ReceiveSpeed: 100_000}, nil).shaper)
		ours, theirs := net.Pipe()
		defer ours.Close()
		go m.Serve(t.Context(), theirs, func() bool { return true }, nil)
		start, port := time.Now(), NewMeshPort(ours)
		for range 1000 {
			if err := port.Send(make([]byte, 1000-packetCost), netip.MustParseAddrPort("192.0.2.7:51820")); err != nil {
				t.Fatal(err)
			}
		}
		if took := time.Since(start); took < 9*time.Second || took > 10*time.Second {
			t.Errorf("ten seconds' worth took %v", took)
		}
	})
}

func towards(port uint16) stack.TransportEndpointID {
	return stack.TransportEndpointID{LocalAddress: tcpip.AddrFrom4([4]byte{192, 0, 2, 7}), LocalPort: port}
}

func TestNewConnectionsWaitForTheirTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, start := limitedForwarder(t, Limits{Connections: 10}, nil), time.Now()
		var all sync.WaitGroup
		for i := range 110 {
			all.Go(func() {
				if _, err := f.dialForGuest([]string{"tcp", "udp"}[i%2], towards(80)); err != nil {
					t.Error(err)
				}
			})
		}
		all.Wait()
		if time.Since(start).Round(time.Second) != 10*time.Second {
			t.Errorf("a burst of 10 and 100 more took %v", time.Since(start))
		}
	})
}

func TestClosedPortIsRefusedAlsoInAnAllowedNetwork(t *testing.T) {
	var flows []Flow
	f := limitedForwarder(t, Limits{ClosedPorts: []uint16{25}}, func(x Flow) { flows = append(flows, x) })
	for _, protocol := range []string{"tcp", "udp"} {
		if _, err := f.dialForGuest(protocol, towards(25)); !errors.Is(err, errNotAllowed) {
			t.Errorf("%s: %v", protocol, err)
		}
	}
	if len(flows) != 2 || !flows[0].Blocked || flows[0].To.String() != "192.0.2.7:25" {
		t.Errorf("the reports are %+v", flows)
	}
}

func TestForbiddenDestinationIsReportedWithoutASource(t *testing.T) {
	var flows []Flow
	f := limitedForwarder(t, Limits{}, func(x Flow) { flows = append(flows, x) })
	f.allowed = nil
	f.host = func() ([]netip.Prefix, error) { return mustParsePrefixes("192.0.2.0/24"), nil }
	if _, err := f.dialForGuest("tcp", towards(80)); !errors.Is(err, errNotAllowed) {
		t.Error(err)
	}
	if len(flows) != 1 || flows[0].Blocked || flows[0].From.IsValid() || flows[0].To.String() != "192.0.2.7:80" {
		t.Errorf("the reports are %+v", flows)
	}
}

func TestFlowHasItsSourcePortAlsoIfItIsRefused(t *testing.T) {
	open := echoes(t)
	gone, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	gone.Close()
	for _, to := range [][2]string{{"tcp", open["tcp"]}, {"udp", open["udp"]}, {"tcp", gone.Addr().String()}} {
		var flows []Flow
		tracker := limitedForwarder(t, Limits{}, func(x Flow) { flows = append(flows, x) }).trackFlow(to[0], netip.MustParseAddrPort(to[1]))
		c, err := dialFromHost(context.WithValue(t.Context(), trackerKey{}, tracker), to[0], to[1])
		tracker.end()
		if len(flows) == 0 || flows[0].From.Port() == 0 || !flows[0].From.Addr().IsLoopback() || (err != nil) != (to[1] == gone.Addr().String()) {
			t.Fatalf("%v: the reports are %+v, after %v", to, flows, err)
		}
		if err == nil {
			if flows[0].From.String() != c.LocalAddr().String() || !echoed(c, time.Minute) {
				t.Errorf("%v: the socket %v has no echo, or is not %v", to, c.LocalAddr(), flows[0].From)
			}
			c.Close()
		}
	}
}

func TestOpenFlowIsReportedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ages := make(chan time.Duration, 10)
		tracker := limitedForwarder(t, Limits{}, func(x Flow) { ages <- x.Seen.Sub(x.Start) }).trackFlow("tcp", netip.AddrPort{})
		tracker.start(netip.AddrPort{})
		<-time.After(12 * time.Minute)
		tracker.end()
		<-time.After(time.Hour)
		if len(ages) != 4 || <-ages != 0 || <-ages != FlowRepeat || <-ages != 2*FlowRepeat || <-ages != 12*time.Minute {
			t.Error("want reports at the start, every five minutes and at the end")
		}
	})
}
