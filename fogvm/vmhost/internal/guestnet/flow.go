package guestnet

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Flow is an outgoing TCP connection or UDP flow of the guest, or an attempt at one. It is reported
// when it starts, every FlowRepeat while it lasts, and at its end if that is not within ShortFlow.
type Flow struct {
	Protocol string         `json:"protocol"`      // "tcp" or "udp"
	From     netip.AddrPort `json:"from,omitzero"` // the host's socket; zero if the host has refused the flow, and sent nothing
	To       netip.AddrPort `json:"to"`
	Start    time.Time      `json:"start"`
	Seen     time.Time      `json:"seen"` // the time of this report
	// Blocked is true if To has one of Limits.ClosedPorts.
	Blocked bool `json:"blocked,omitempty"`
}

// FlowRepeat is the longest time between two reports of an open flow.
const FlowRepeat = 5 * time.Minute

// ShortFlow spares most flows a second report. It includes the idle time that ends a UDP flow.
const ShortFlow = 70 * time.Second

// flowTracker reports one flow.
type flowTracker struct {
	report func(Flow)

	mu     sync.Mutex
	flow   Flow
	repeat *time.Timer // nil before start and after end
}

// trackFlow returns nil, on which end does nothing, if nobody wants the reports.
func (f *forwarder) trackFlow(protocol string, to netip.AddrPort) *flowTracker {
	if f.onFlow == nil {
		return nil
	}
	return &flowTracker{report: f.onFlow, flow: Flow{Protocol: protocol, To: to}}
}

func (t *flowTracker) start(from netip.AddrPort) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.repeat != nil {
		t.repeat.Stop() // Go dials again if the kernel has connected a socket to itself
	}
	now := time.Now()
	t.flow.From, t.flow.Start, t.flow.Seen = from, now, now
	t.report(t.flow)
	t.repeat = time.AfterFunc(FlowRepeat, t.reportAgain)
}

func (t *flowTracker) reportAgain() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.repeat != nil {
		t.flow.Seen = time.Now()
		t.report(t.flow)
		t.repeat.Reset(FlowRepeat)
	}
}

func (t *flowTracker) end() {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.repeat == nil {
		return
	}
	t.repeat.Stop()
	if t.repeat, t.flow.Seen = nil, time.Now(); t.flow.Seen.Sub(t.flow.Start) >= ShortFlow {
		t.report(t.flow)
	}
}

type trackerKey struct{}

// dialFromHost connects to an IP address. If ctx has a flowTracker, it starts the tracker as soon as
// the socket has its source port. A port scan thus leaves a trace although no connection succeeds.
func dialFromHost(ctx context.Context, network, address string) (net.Conn, error) {
	var dialer net.Dialer
	if t, _ := ctx.Value(trackerKey{}).(*flowTracker); t != nil {
		dialer.Control = func(_, address string, c syscall.RawConn) error {
			to, err := netip.ParseAddrPort(address)
			if err != nil {
				return err
			}
			var from netip.AddrPort
			if failure := c.Control(func(fd uintptr) { from, err = beginConnect(int(fd), to) }); failure != nil {
				return failure
			}
			if err == nil {
				t.start(from)
			}
			return err
		}
	}
	return dialer.DialContext(ctx, network, address)
}

// beginConnect starts to connect a non-blocking socket, and returns its own address. Go's connect then
// waits for the result.
func beginConnect(fd int, to netip.AddrPort) (from netip.AddrPort, err error) {
	if to.Addr().Is4() {
		err = unix.Connect(fd, &unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())})
	} else {
		err = unix.Connect(fd, &unix.SockaddrInet6{Addr: to.Addr().As16(), Port: int(to.Port())})
	}
	if err != nil && err != unix.EINPROGRESS && err != unix.EINTR {
		return from, err
	}
	own, err := unix.Getsockname(fd)
	switch a := own.(type) {
	case *unix.SockaddrInet4:
		from = netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port))
	case *unix.SockaddrInet6:
		from = netip.AddrPortFrom(netip.AddrFrom16(a.Addr), uint16(a.Port))
	}
	return from, err
}
