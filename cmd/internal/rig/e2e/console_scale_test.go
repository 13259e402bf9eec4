//go:build e2e

package e2e

import (
	"cmp"
	"fmt"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/gorilla/websocket"

	"github.com/formthefog/formation/cmd/internal/owner/fleet/overview/overviewtest"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/testing/browsertest"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// TestE2EConsoleAtScale measures the real form ui and Chromium. One process answers for the 1,000 nodes, with the real
// API and planner. The test is not parallel, and tries again if other programs have taken the processor.
func TestE2EConsoleAtScale(t *testing.T) {
	swarm := overviewtest.New(t, 1000, 1000)
	console := emptyFleet(t).user("FORM_API=unix://"+swarm.Socket).startConsole(t, t.TempDir())
	b := consoleTab{browsertest.Start(t), t}
	// timeUntil measures from a change until the page has drawn a text.
	timeUntil := func(text string, change func()) time.Duration {
		begun := time.Now()
		change()
		b.Eval(fmt.Sprintf(`new Promise((drawn) => {
			const look = () => requestAnimationFrame(() => document.body.textContent.includes(%s) ? setTimeout(drawn) : look());
			look();
		})`, browsertest.Quote(text)), nil)
		return time.Since(begun)
	}
	limit := 10 * time.Second // in make test, the tests of other packages run beside this one; make test-all demands the second
	if testtier.All() {
		limit = time.Second
	}
	checkTime := func(what string, measure func(try int) time.Duration) {
		var best time.Duration
		for try := 0; try == 0 || try < 5 && best > time.Second; try++ {
			took := measure(try)
			t.Logf("%s: %.2f s", what, took.Seconds())
			best = min(cmp.Or(best, took), took)
		}
		if best > limit {
			t.Errorf("%s took %.2f s at best; the limit is %s", what, best.Seconds(), limit)
		}
	}

	checkTime("the overview of 1,000 nodes and 1,000 apps", func(int) time.Duration {
		link := console.newLink()
		return timeUntil(overviewtest.AppName(7), func() { b.Open(link) })
	})
	checkTime("a failed app on the page", func(try int) time.Duration {
		reason := fmt.Sprintf("crash %d.", try)
		return timeUntil(reason, func() { swarm.CrashApp(0, reason) })
	})
	checkTime("a dead node on the page", func(try int) time.Duration {
		return timeUntil(fmt.Sprintf("Nodes alive%d of", 999-try), func() { swarm.KillNode(500 + try) })
	})

	swarm.CrashApp(0, hostileText)
	swarm.ChangeNode(1, func(n *crdt.Node) { n.Draining = true })
	b.See("<img src=x onerror=alert(1)>")
	b.review("overview-1000")
	b.Fill("Filter apps", "app-0999")
	b.SeeNo(overviewtest.AppName(7))
	b.See("app-0999")

	var loaded struct{ Files, Bytes int }
	b.Eval(`["navigation", "resource"].flatMap((type) => performance.getEntriesByType(type))
		.reduce((sum, e) => ({ files: sum.files + 1, bytes: sum.bytes + e.transferSize }), { files: 0, bytes: 0 })`, &loaded)
	state := sizeOfFirstState(t, b)
	t.Logf("the first load: %d KB in %d requests, and %d KB for the swarm", loaded.Bytes/1000, loaded.Files, state/1000)
	if loaded.Bytes+state > 300_000 {
		t.Error("the limit is 300 KB")
	}

	checkTime("the list of 1,000 nodes", func(int) time.Duration {
		b.visit("apps")
		b.SeeNo("All nodes")
		return timeUntil("All nodes", func() { b.visit("nodes") })
	})
	b.Fill("Filter nodes", overviewtest.NodeName(999))
	b.SeeNo(overviewtest.NodeName(7))
	b.See(overviewtest.NodeName(999))
}

// countingConn counts the bytes that it receives.
type countingConn struct {
	net.Conn
	received *int
}

func (c countingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	*c.received += n
	return n, err
}

// sizeOfFirstState opens the page's stream once more, because a browser does not tell the compressed size of a message.
func sizeOfFirstState(t *testing.T, b consoleTab) (received int) {
	var page struct{ Host, Token string }
	b.Eval(`{ host: location.host, token: sessionStorage.getItem("token") }`, &page)
	dialer := websocket.Dialer{EnableCompression: true, Subprotocols: []string{"formation", page.Token}, NetDial: func(network, address string) (net.Conn, error) {
		conn, err := net.Dial(network, address)
		return countingConn{conn, &received}, err
	}}
	conn, _, err := dialer.DialContext(t.Context(), "ws://"+page.Host+"/api/swarm.follow", http.Header{"Origin": {"http://" + page.Host}})
	must(t, err)
	defer conn.Close()
	must(t, conn.WriteJSON(struct{}{}))
	_, _, err = conn.ReadMessage()
	must(t, err)
	return received
}
