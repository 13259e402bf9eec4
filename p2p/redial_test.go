package p2p

import (
	"bytes"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	ma "github.com/multiformats/go-multiaddr"
)

// firewall blocks connections between chosen nodes, and records all dials.
type firewall struct {
	mu      sync.Mutex
	sides   map[peer.ID]map[peer.ID]bool
	dialled map[string]bool
}

func newFirewall() *firewall {
	return &firewall{sides: make(map[peer.ID]map[peer.ID]bool), dialled: make(map[string]bool)}
}

func (c *firewall) set(a, b *Node) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, pair := range [][2]peer.ID{{a.ID(), b.ID()}, {b.ID(), a.ID()}} {
		if c.sides[pair[0]] == nil {
			c.sides[pair[0]] = make(map[peer.ID]bool)
		}
		c.sides[pair[0]][pair[1]] = true
	}
}

func (c *firewall) heal() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.sides)
}

func (c *firewall) of(self peer.ID) func(peer.ID, ma.Multiaddr, bool) bool {
	return func(p peer.ID, a ma.Multiaddr, inbound bool) bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		if !inbound {
			c.dialled[a.String()] = true
		}
		return !c.sides[self][p]
	}
}

// startBehindFirewall starts a node behind the firewall.
func startBehindFirewall(t *testing.T, fw *firewall, boot ...string) *Node {
	t.Helper()
	n, _ := start(t, func(c *Config) {
		self, err := peer.IDFromPublicKey(pubOf(t, c.Key))
		check(t, err)
		c.allowed = fw.of(self)
		c.Bootstrap = boot
	})
	return n
}

// The end of an old connection may be reported after the admission of a new one.
func TestLateReportOfALossKeepsAConnectedPeer(t *testing.T) {
	fw := newFirewall()
	a := startBehindFirewall(t, fw)
	b := startBehindFirewall(t, fw, tcpAddr(t, a))
	isConnected := func() bool {
		b.redial.mu.Lock()
		defer b.redial.mu.Unlock()
		return b.redial.book.countConnected() == 1
	}
	eventually(t, "a connection", isConnected)
	b.peerDown(a.ID())
	if !isConnected() {
		t.Error("the node redials a peer to which it is connected")
	}
}

func TestPartitionHeals(t *testing.T) {
	fw := newFirewall()
	a := startBehindFirewall(t, fw)
	b, c := startBehindFirewall(t, fw, tcpAddr(t, a)), startBehindFirewall(t, fw, tcpAddr(t, a))
	all := []*Node{a, b, c}
	connected := func(size int) func() bool {
		return func() bool {
			return !slices.ContainsFunc(all, func(n *Node) bool { return len(n.Peers()) != size })
		}
	}
	eventually(t, "all pairs connected", connected(2))
	var ears []*topicListener
	for _, n := range all {
		ears = append(ears, listenTo(t, n, "p/1", nil))
	}
	publishUntilHeard(t, c, "p/1", "before", ears[0], ears[1])

	// c alone on one side.
	fw.set(c, a)
	fw.set(c, b)
	for _, n := range []*Node{a, b} {
		check(t, n.Drop(c.ID(), "partition"))
	}
	eventually(t, "cut", func() bool { return len(c.Peers()) == 0 && len(a.Peers()) == 1 && len(b.Peers()) == 1 })
	check(t, c.Publish(ctxT(t), "p/1", []byte("lost")))
	publishUntilHeard(t, a, "p/1", "meanwhile", ears[1])
	if ears[0].times("lost") != 0 {
		t.Fatal("a message crossed the partition")
	}

	healed := time.Now()
	fw.heal()
	eventually(t, "all pairs connected again", connected(2))
	if took := time.Since(healed); took > 5*time.Second { // backoffMax is 0.3 s here
		t.Errorf("reconnecting after the partition took %v, want at most 5 s", took)
	}
	publishUntilHeard(t, c, "p/1", "after", ears[0], ears[1])
	publishUntilHeard(t, a, "p/1", "back", ears[1], ears[2])
}

func TestRestartFindsRememberedPeers(t *testing.T) {
	dir := t.TempDir()
	a, _ := start(t, nil)
	b, _ := start(t, func(c *Config) { c.Bootstrap = []string{tcpAddr(t, a)} })
	key := newKey(t)
	c, stop := start(t, func(cfg *Config) {
		cfg.Key, cfg.Dir, cfg.Bootstrap = key, dir, []string{tcpAddr(t, a)}
	})
	eventually(t, "three meet", func() bool { return len(c.Peers()) == 2 })
	eventually(t, "addresses are known", func() bool {
		c.redial.mu.Lock()
		defer c.redial.mu.Unlock()
		for _, p := range []peer.ID{a.ID(), b.ID()} {
			if e := c.redial.book.entries[p]; e == nil || len(e.addrs) == 0 {
				return false
			}
		}
		return true
	})
	stop()
	raw, err := os.ReadFile(filepath.Join(dir, peersFile))
	if err != nil || !bytes.Contains(raw, []byte(b.ID().String())) {
		t.Fatalf("peers.json: %s, %v", raw, err)
	}
	again, _ := start(t, func(cfg *Config) { cfg.Key, cfg.Dir = key, dir }) // no bootstrap
	eventually(t, "remembered peers are found", func() bool { return len(again.Peers()) == 2 })

	// A file of another network, or a damaged file, yields no peers and does not stop the node.
	for name, content := range map[string][]byte{"other network": raw, "damaged": raw[:len(raw)/2]} {
		d := t.TempDir()
		check(t, os.WriteFile(filepath.Join(d, peersFile), content, 0o600))
		n, stop := start(t, func(cfg *Config) {
			cfg.Dir = d
			if name == "other network" {
				cfg.Network = "elsewhere"
			}
		})
		if known := n.Stats().Known; known != 0 {
			t.Errorf("%s: %d peers remembered", name, known)
		}
		stop()
	}
}

func TestOnlyGivenAddressesAreDialled(t *testing.T) {
	fw := newFirewall()
	rec := func(c *Config) { c.allowed = fw.of("") }
	a, _ := start(t, rec)
	edit := func(c *Config) { rec(c); c.Bootstrap = []string{tcpAddr(t, a)} }
	b, _ := start(t, edit)
	c, _ := start(t, edit)
	eventually(t, "all pairs connected", func() bool { return len(a.Peers()) == 2 && len(b.Peers()) == 2 && len(c.Peers()) == 2 })
	var ours []string
	for _, n := range []*Node{a, b, c} {
		for _, addr := range n.Addrs() {
			ours = append(ours, strings.Split(addr, "/p2p/")[0])
		}
	}
	// Let the DHT search. It must not cause any other dial.
	<-b.dht.ForceRefresh()
	fw.mu.Lock()
	defer fw.mu.Unlock()
	for d := range fw.dialled {
		if through := strings.HasPrefix(d, "/p2p/") && strings.HasSuffix(d, "/p2p-circuit"); !through && !slices.Contains(ours, d) {
			t.Errorf("dialled %s, which is none of %v", d, ours)
		}
	}
	if len(fw.dialled) == 0 {
		t.Error("no dial was recorded: the test proves nothing")
	}
}

func TestRunLeavesNoGoroutine(t *testing.T) {
	once := func() {
		a, stopA := start(t, nil)
		b, stopB := start(t, func(c *Config) { c.Bootstrap = []string{tcpAddr(t, a)} })
		eventually(t, "meet", func() bool { return len(a.Peers()) == 1 && len(b.Peers()) == 1 })
		listenTo(t, a, "x/1", nil)
		stopB()
		stopA()
	}
	once() // lets libraries start their permanent goroutines
	before := runtime.NumGoroutine()
	for quiet := 0; quiet < 20; quiet++ { // until none has ended for a second
		time.Sleep(50 * time.Millisecond)
		if n := runtime.NumGoroutine(); n < before {
			before, quiet = n, 0
		}
	}
	for range 3 {
		once()
	}
	var after int
	deadline := time.Now().Add(15 * time.Second)
	for after = runtime.NumGoroutine(); after > before+2 && time.Now().Before(deadline); after = runtime.NumGoroutine() {
		time.Sleep(50 * time.Millisecond)
	}
	if after > before+2 {
		buf := make([]byte, 1<<20)
		t.Errorf("%d goroutines before, %d after:\n%s", before, after, buf[:runtime.Stack(buf, true)])
	}
}
