package limits

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/flowlog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/internal/wakeup"
)

var (
	discard  = slog.New(slog.DiscardHandler)
	nodeWide = Limits{Rates{SendSpeed: 900_000, DiskSpeed: 9_000_000, DiskOperations: 900}, []uint16{25}}
	victim   = netip.MustParseAddrPort("192.0.2.7:22")
)

// testNode is a formd in virtual time.
type testNode struct {
	*testing.T
	dir      string
	operator atomic.Pointer[string]
	blocked  chan string

	ctx    context.Context
	flows  *flowlog.Log
	sharer *Sharer
	crash  func()
	parts  sync.WaitGroup
}

func withNode(t *testing.T, test func(*testNode)) {
	synctest.Test(t, func(t *testing.T) {
		n := &testNode{T: t, dir: t.TempDir(), blocked: make(chan string, 100)}
		n.operator.Store(new("operator"))
		n.start(nodeWide)
		<-time.After(time.Hour) // no query reaches before the log
		test(n)
		n.crash()
	})
}

func (n *testNode) start(l Limits) {
	var err error
	if n.flows, err = flowlog.Open(n.dir, discard); err != nil {
		n.Fatal(err)
	}
	n.sharer = NewSharer(Rules{l, func(owner string) bool { return owner != *n.operator.Load() }, n.flows},
		func(vm string, to netip.AddrPort) { n.blocked <- fmt.Sprint(vm, " ", to) })
	ctx, cancel := context.WithCancel(n.Context())
	n.ctx, n.crash = ctx, func() { cancel(); n.parts.Wait() }
	n.parts.Go(func() { n.sharer.Run(ctx) })
	n.parts.Go(func() { n.flows.Run(ctx) })
}

func (n *testNode) connect(g *testGuest) {
	ours, theirs := net.Pipe()
	go g.Serve(n.Context(), theirs)
	n.parts.Go(func() { _ = n.sharer.Follow(n.ctx, ours, flowlog.Guest{VM: g.owner + "-0", Owner: g.owner}) }) // the tests look at the effects
	synctest.Wait()
}

// who lists the owners that have reached the victim around at, with the number of flows, and the gaps.
func (n *testNode) who(at time.Time) string {
	found, err := n.flows.Find(n.Context(), flowlog.Query{Address: victim.Addr(), Port: victim.Port(), At: at, Within: time.Minute})
	if err != nil {
		n.Fatal(err)
	}
	var words []string
	for _, m := range found.Matches {
		words = append(words, fmt.Sprint(m.Guest.Owner, " ", m.Count))
	}
	for _, g := range found.Gaps {
		words = append(words, fmt.Sprint(g.Cause, " ", g.Guest.Owner))
	}
	return strings.Join(words, "; ")
}

// testGuest is a Limiter with a model of a network and of a QEMU with two disks.
type testGuest struct {
	*Limiter
	owner string

	mu        sync.Mutex
	limits    guestnet.Limits
	disk      Rates
	throttled map[any]bool
	sent      uint64
	written   uint64
}

func (n *testNode) startGuest(owner string) *testGuest {
	g := &testGuest{Limiter: NewLimiter(n.sharer.FirstLimits(owner)), owner: owner, throttled: map[any]bool{}}
	go g.Enforce(n.Context(), g, g.monitor, discard)
	n.connect(g)
	return g
}

func (g *testGuest) SetLimits(l guestnet.Limits) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.limits = l
}

func (g *testGuest) Use() guestnet.Use {
	g.mu.Lock()
	defer g.mu.Unlock()
	return guestnet.Use{Sent: g.sent}
}

func (g *testGuest) monitor(_ context.Context, command string, arguments map[string]any, result any) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch command {
	case "query-block":
		return json.Unmarshal([]byte(`[{"qdev": "layer"}, {"qdev": "disk"}]`), result)
	case "query-blockstats":
		return json.Unmarshal(fmt.Appendf(nil, `[{"stats": {"wr_bytes": %d, "wr_operations": %d}}]`, g.written, g.written>>20), result)
	}
	g.disk = Rates{DiskSpeed: arguments["bps"].(uint64), DiskOperations: arguments["iops"].(uint64)}
	g.throttled[arguments["id"]] = g.disk != Rates{}
	return nil
}

func (g *testGuest) applied() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return fmt.Sprint(g.limits.SendSpeed, g.limits.ClosedPorts, g.disk.DiskSpeed, g.disk.DiskOperations, g.throttled["layer"], g.throttled["disk"])
}

func (g *testGuest) addFlows(count int, to netip.AddrPort) {
	for i := range count {
		g.AddFlow(guestnet.Flow{Protocol: "tcp", From: netip.AddrPortFrom(netip.MustParseAddr("203.0.113.5"), uint16(1+i%60000)), To: to,
			Start: time.Now(), Seen: time.Now(), Blocked: to.Port() == 25})
	}
	<-time.After(5 * time.Second)
}

// compete runs guests on a link and a disk that carry a ninth more than the node's limits. Each guest
// wants a part of the limits. If the guests ask for more than there is, earlier ones take all they may.
// compete returns the parts of the limits that each guest has sent and written.
func compete(guests []*testGuest, wants []float64, d time.Duration) (sent, written []float64) {
	const step = 100 * time.Millisecond
	sent, written = make([]float64, len(guests)), make([]float64, len(guests))
	for range d / step {
		linkLeft, diskLeft := 1/0.9, 1/0.9
		for i, g := range guests {
			g.mu.Lock()
			send := min(wants[i], float64(g.limits.SendSpeed)/float64(nodeWide.SendSpeed), linkLeft)
			write := min(wants[i], float64(g.disk.DiskSpeed)/float64(nodeWide.DiskSpeed), diskLeft)
			g.sent += uint64(send * float64(nodeWide.SendSpeed) * step.Seconds())
			g.written += uint64(write * float64(nodeWide.DiskSpeed) * step.Seconds())
			g.mu.Unlock()
			linkLeft, diskLeft = linkLeft-send, diskLeft-write
			sent[i], written[i] = sent[i]+send/float64(d/step), written[i]+write/float64(d/step)
		}
		<-time.After(step)
	}
	return sent, written
}

func TestNeighbourKeepsItsShareAndIdleSharesAreLent(t *testing.T) {
	withNode(t, func(n *testNode) {
		guests := []*testGuest{n.startGuest("hog"), n.startGuest("other hog"), n.startGuest("neighbour")}
		for _, phase := range []struct {
			name         string
			wants, least []float64
		}{
			{"one busy guest", []float64{9, 0, 0}, []float64{0.95, 0, 0}},
			{"a neighbour gets busy", []float64{9, 0, 9}, []float64{0.48, 0, 0.48}},
			{"three busy guests", []float64{9, 9, 9}, []float64{0.32, 0.32, 0.32}},
			{"a modest neighbour", []float64{9, 9, 0.02}, []float64{0.44, 0.44, 0.019}},
		} {
			compete(guests, phase.wants, 15*time.Second)
			sent, written := compete(guests, phase.wants, 10*time.Second)
			for _, got := range [][]float64{sent, written} {
				if got[0] < phase.least[0] || got[1] < phase.least[1] || got[2] < phase.least[2] || got[0]+got[1]+got[2] > 1.05 {
					n.Errorf("%s: the guests got %.2f of the limit, want at least %v and no more than the limit together", phase.name, got, phase.least)
				}
			}
		}
		compete(guests, []float64{9, 0, 0}, time.Minute)
		// The time that a neighbour needs depends on the order of ticks that fall on one instant. Its disk
		// is measured after inactiveDiskInterval at the latest, and its share then grows in a few steps.
		compete(guests, []float64{9, 0, 9}, inactiveDiskInterval+4*shareInterval)
		if sent, written := compete(guests, []float64{9, 0, 9}, 5*time.Second); min(sent[2], written[2]) < 0.48 {
			n.Errorf("a neighbour that has woken up got %.2f and %.2f of the limits", sent[2], written[2])
		}
	})
}

func TestRunningGuestsFollowTheOperatorsChanges(t *testing.T) {
	withNode(t, func(n *testNode) {
		own, other := n.startGuest("operator"), n.startGuest("stranger")
		check := func(when, wantOwn, wantOther string) {
			<-time.After(quietInterval + 2*shareInterval)
			if own.applied() != wantOwn || other.applied() != wantOther {
				n.Errorf("%s: the guests have %q and %q", when, own.applied(), other.applied())
			}
		}
		const none, first, lower = "0 [] 0 0 false false", "900000 [25] 9000000 900 true true", "1000 [25 465] 0 50 true true"
		check("at first", none, first)
		n.crash()
		check("without formd", none, first)
		n.start(Limits{Rates{SendSpeed: 1000, DiskOperations: 50}, []uint16{25, 465}})
		n.connect(own)
		n.connect(other)
		check("after a restart with other limits", none, lower)
		n.operator.Store(new("stranger"))
		check("with another operator", lower, none)
	})
}

func TestFlowsOfStrangersReachTheLogAcrossACrash(t *testing.T) {
	withNode(t, func(n *testNode) {
		start, own, g := time.Now(), n.startGuest("operator"), n.startGuest("stranger")
		n.connect(g) // a second stream changes nothing
		own.addFlows(1, victim)
		g.addFlows(2, victim)
		if got := n.who(start); got != "stranger 2" {
			n.Errorf("at once: %q", got)
		}
		n.crash() // before a save
		g.addFlows(3, victim)
		<-time.After(time.Hour)
		n.start(nodeWide)
		n.connect(g)
		<-time.After(2 * time.Minute)
		if got := n.who(start); got != "stranger 5" || len(g.reportAfter(0).Flows) != 0 {
			n.Errorf("after the crash: %q, and the limiter keeps %v", got, g.reportAfter(0).Flows)
		}
		g.AddFlow(guestnet.Flow{From: victim, To: victim, Start: time.Now(), Seen: time.Now()})
		g.Finish()
		synctest.Wait()
		if got := n.who(time.Now()); got != "stranger 1" {
			n.Errorf("the last flow of a shim: %q", got)
		}
	})
}

func TestFloodWithoutFormdLeavesAGapWithItsName(t *testing.T) {
	withNode(t, func(n *testNode) {
		g := n.startGuest("stranger")
		n.crash()
		for range maxQueue { // stand for a flood, without its cost
			g.queue = append(g.queue, entry{})
		}
		at := time.Now()
		g.addFlows(10, victim)
		if len(g.queue) != maxQueue+1 {
			n.Errorf("the limiter has %d entries", len(g.queue))
		}
		g.queue, g.first = g.queue[maxQueue-2000:], maxQueue-2000
		n.start(nodeWide)
		n.connect(g)
		if got := n.who(at); got != "overflow stranger" {
			n.Errorf("got %q", got)
		}
	})
}

func TestClosedPortIsReportedSeldom(t *testing.T) {
	withNode(t, func(n *testNode) {
		g := n.startGuest("stranger")
		for range 15 {
			g.addFlows(100, netip.MustParseAddrPort("192.0.2.7:25"))
			<-time.After(time.Minute)
		}
		if len(n.blocked) != 2 || <-n.blocked != "stranger-0 192.0.2.7:25" {
			n.Errorf("%d reports in 16 minutes", len(n.blocked))
		}
	})
}

func TestRefusedAttemptsReachTheLog(t *testing.T) {
	withNode(t, func(n *testNode) {
		g := n.startGuest("stranger")
		for _, closed := range []bool{true, true, false} {
			g.AddFlow(guestnet.Flow{Protocol: "tcp", To: victim, Start: time.Now(), Seen: time.Now(), Blocked: closed})
			<-time.After(5 * time.Second)
		}
		if got := n.who(time.Now()); got != "stranger 3" {
			n.Errorf("got %q", got)
		}
	})
}

func TestFullReportFitsInALine(t *testing.T) {
	longest, at := netip.MustParseAddrPort("203.200.113.255:65535"), time.Unix(1e9, 999_999_999).In(time.FixedZone("", 3600))
	line, err := json.Marshal(report{Flows: slices.Repeat([]guestnet.Flow{{Protocol: "tcp", From: longest, To: longest, Start: at, Seen: at, Blocked: true}}, flowsPerReport)})
	if err != nil || len(line) > maxLine-1000 {
		t.Errorf("%d bytes, %v", len(line), err)
	}
	if guestnet.FlowRepeat > flowlog.Repeat || guestnet.ShortFlow > flowlog.ShortFlow {
		t.Error("the network reports flows less often than the log assumes")
	}
}

// Whatever a shim sends, the log stays readable, and another guest keeps half of the limits.
func FuzzReports(f *testing.F) {
	f.Add(`{"run": "a", "since": "0001-01-01T00:00:01Z"}
{"flows": [{"from": "203.0.113.5:1", "to": "192.0.2.7:22", "start": "9999-01-01T00:00:00Z"}, {"to": "[::1%x]:25", "blocked": true}], "mark": 9}
{"use": {"send_speed": 18446744073709551615}, "dropped": [{"to": "9999-01-01T00:00:00Z"}]}
`)
	f.Fuzz(func(t *testing.T, stream string) {
		withNode(t, func(n *testNode) {
			honest := n.startGuest("honest")
			ours, theirs := net.Pipe()
			go io.Copy(io.Discard, theirs)
			go io.WriteString(theirs, stream)
			ended := make(chan struct{})
			n.parts.Go(func() {
				_ = n.sharer.Follow(n.ctx, ours, flowlog.Guest{VM: "hostile-0", Owner: "hostile"}) // it may refuse the stream
				close(ended)
			})
			if sent, _ := compete([]*testGuest{honest}, []float64{9}, 3*time.Second); sent[0] < 0.499 {
				n.Errorf("the honest guest got %.2f; the stream has ended: %v", sent[0], wakeup.IsClosed(ended))
			}
			if err := n.flows.Save(); err != nil || strings.Contains(n.who(time.Now()), "damaged") {
				n.Errorf("the log has %q: %v", n.who(time.Now()), err)
			}
		})
	})
}
