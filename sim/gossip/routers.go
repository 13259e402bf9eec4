package gossip

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/formthefog/formation/internal/lists"
)

// Kind is the type of a packet.
type Kind uint8

// The kinds of packets. Beat is not sent: it is a node's next heartbeat.
const (
	Payload Kind = iota
	IHave
	IWant
	IDontWant
	Graft
	Prune
	Beat
	kinds
)

// Packet is something that arrives at a node.
type Packet struct {
	Kind     Kind
	From, To int32
	Msgs     []*Message // exactly one for Payload
	life     uint32     // for Beat
}

// Env is the network and the application around the routers.
type Env interface {
	// Send sends a packet of size bytes now, and returns its arrival time. ok is false if it is
	// lost.
	Send(p Packet, size int) (at time.Duration, ok bool)
	// At schedules a call of Handle with p, provided that p.To can receive it then.
	At(at time.Duration, p Packet)
	// Deliver hands a new message to a node, and reports whether the node forwards it.
	Deliver(from, to int32, m *Message) bool
	// Near returns the minimum delay between two nodes.
	Near(a, b int32) time.Duration
}

// Overheads in bytes: an RPC with its topic, and one message ID in a list.
const (
	rpcSize = 84
	idSize  = 22
)

// Message is a published message, and the record of which nodes have it.
type Message struct {
	Load any
	Size int

	seen  []uint64
	due   []time.Duration // arrival of the first copy, by node
	born  time.Duration
	alone [1]*Message // itself, as a list
}

// Seen reports whether a node has received m.
func (m *Message) Seen(i int32) bool { return m.seen[i/64]&(1<<(i%64)) != 0 }

func (m *Message) markSeen(i int32)   { m.seen[i/64] |= 1 << (i % 64) }
func (m *Message) markUnseen(i int32) { m.seen[i/64] &^= 1 << (i % 64); m.due[i] = 0 }

// Routers are the gossip routers of all nodes. It is not safe for concurrent use.
type Routers struct {
	Params
	env   Env
	score func(a, b int32) float64
	nodes []*router
	live  []*Message // messages that may still be announced
}

// router is the state of one node.
type router struct {
	i          int32
	up         bool
	life       uint32
	rng        *rand.Rand
	start      time.Duration // of its heartbeats
	conns      []conn
	gossipMesh []int32
	backoff    []backoff
	recent     []cached
	beat       time.Duration // the next heartbeat; 0: none is due
}

type conn struct {
	peer     int32
	outbound bool // this node dialled
}

type backoff struct {
	peer  int32
	until time.Duration
}

// cached is a message that a router can send again.
type cached struct {
	m    *Message
	tick int64
	sent []resendCount
}

// resendCount counts how often a message was sent to a peer that asked for it.
type resendCount struct {
	peer int32
	n    int
}

// New returns Routers without nodes. score returns a's score for peer b; nil gives equal scores.
func New(p Params, env Env, score func(a, b int32) float64) *Routers {
	if score == nil {
		score = func(a, b int32) float64 { return 0 }
	}
	return &Routers{Params: p, env: env, score: score}
}

// Add adds a node, which is not up yet. rng must not be shared.
func (g *Routers) Add(rng *rand.Rand) {
	g.nodes = append(g.nodes, &router{i: int32(len(g.nodes)), rng: rng})
}

// Up starts a node's router, without peers.
func (g *Routers) Up(now time.Duration, i int32) {
	n := g.nodes[i]
	g.Down(i)
	n.up, n.life = true, n.life+1
	n.start = now + g.First + time.Duration(n.rng.Int64N(int64(g.Heartbeat)))
	for _, m := range g.live {
		if int(i) < len(m.due) {
			m.markUnseen(i)
		}
	}
}

// Down stops a node's router. Its peers keep their connections until Disconnect.
func (g *Routers) Down(i int32) {
	n := g.nodes[i]
	n.up, n.conns, n.gossipMesh, n.backoff, n.recent, n.beat = false, nil, nil, nil, nil, 0
}

// Connect adds a connection that from has dialled, replacing any earlier one.
func (g *Routers) Connect(now time.Duration, from, to int32) {
	g.Disconnect(now, from, to)
	for _, c := range [2]conn{{to, true}, {from, false}} {
		n := g.nodes[from+to-c.peer]
		n.conns = append(n.conns, c)
		g.wakeIfNeeded(now, n)
	}
}

// Disconnect ends a connection on both sides.
func (g *Routers) Disconnect(now time.Duration, a, b int32) {
	for _, p := range [2][2]int32{{a, b}, {b, a}} {
		n := g.nodes[p[0]]
		at := slices.IndexFunc(n.conns, func(c conn) bool { return c.peer == p[1] })
		if at < 0 {
			continue
		}
		n.conns = slices.Delete(n.conns, at, at+1)
		n.removeFromGossipMesh(p[1])
		g.wakeIfNeeded(now, n)
	}
}

// Connected reports whether a has a connection to b.
func (g *Routers) Connected(a, b int32) bool {
	return slices.ContainsFunc(g.nodes[a].conns, func(c conn) bool { return c.peer == b })
}

// Degree returns the number of a node's connections.
func (g *Routers) Degree(i int32) int { return len(g.nodes[i].conns) }

// Peer returns the k-th connected peer of a node.
func (g *Routers) Peer(i int32, k int) int32 { return g.nodes[i].conns[k].peer }

// Peers returns the connected peers of a node.
func (g *Routers) Peers(i int32) []int32 {
	out := make([]int32, 0, len(g.nodes[i].conns))
	for _, c := range g.nodes[i].conns {
		out = append(out, c.peer)
	}
	return out
}

// GossipMeshOf returns the peers in a node's gossip mesh. The caller must not modify the result.
func (g *Routers) GossipMeshOf(i int32) []int32 { return g.nodes[i].gossipMesh }

// Publish publishes a message from a node.
func (g *Routers) Publish(now time.Duration, i int32, m *Message) {
	g.initMessage(now, i, m)
	n := g.nodes[i]
	g.cacheMessage(now, n, m)
	if !g.FloodPublish {
		g.forwardToGossipMesh(now, n, -1, m)
		return
	}
	for _, c := range n.conns {
		g.sendPayload(now, i, c.peer, m)
	}
}

// PublishTo sends a new message to the given peers only, bypassing the router.
func (g *Routers) PublishTo(now time.Duration, i int32, m *Message, to []int32) {
	g.initMessage(now, i, m)
	for _, p := range to {
		g.sendPayload(now, i, p, m)
	}
}

func (g *Routers) initMessage(now time.Duration, i int32, m *Message) {
	m.seen, m.due = make([]uint64, (len(g.nodes)+63)/64), make([]time.Duration, len(g.nodes))
	m.markSeen(i)
	m.born, m.alone[0] = now, m
	old := func(o *Message) bool { return now-o.born > 2*time.Duration(g.History)*g.Heartbeat }
	if len(g.live) > 0 && old(g.live[0]) {
		g.live = slices.DeleteFunc(g.live, old)
	}
	g.live = append(g.live, m)
}

// Handle processes a packet that has arrived.
func (g *Routers) Handle(now time.Duration, p Packet) {
	n := g.nodes[p.To]
	if !n.up {
		return
	}
	switch p.Kind {
	case Payload:
		g.handlePayload(now, n, p.From, p.Msgs[0])
	case IHave:
		g.handleIHave(now, n, p)
	case IWant:
		g.handleIWant(now, n, p)
	case Graft:
		g.handleGraft(now, n, p.From)
	case Prune:
		if n.removeFromGossipMesh(p.From) {
			g.wakeIfNeeded(now, n)
		}
		n.backOff(p.From, now+g.Backoff)
	case Beat:
		if p.life == n.life && n.beat == now {
			g.runHeartbeat(now, n)
		}
	}
}

func (g *Routers) handlePayload(now time.Duration, n *router, from int32, m *Message) {
	if m.Seen(n.i) {
		return
	}
	m.markSeen(n.i)
	if g.IDontWant > 0 && m.Size >= g.IDontWant {
		for _, p := range n.gossipMesh {
			if p != from {
				g.env.Send(Packet{Kind: IDontWant, From: n.i, To: p}, rpcSize+idSize)
			}
		}
	}
	if g.env.Deliver(from, n.i, m) {
		g.cacheMessage(now, n, m)
		g.forwardToGossipMesh(now, n, from, m)
	}
}

// forwardToGossipMesh sends a message to the gossip mesh, except to peers whose IDONTWANT has arrived.
func (g *Routers) forwardToGossipMesh(now time.Duration, n *router, from int32, m *Message) {
	for _, p := range n.gossipMesh {
		if p == from || g.IDontWant > 0 && m.Size >= g.IDontWant && m.Seen(p) && m.due[p]+g.env.Near(n.i, p) <= now {
			continue
		}
		g.sendPayload(now, n.i, p, m)
	}
}

// sendPayload sends a message. A copy that would arrive after another gets no event: the earlier
// copy is lost only if its receiver is.
func (g *Routers) sendPayload(now time.Duration, from, to int32, m *Message) {
	p := Packet{Kind: Payload, From: from, To: to, Msgs: m.alone[:]}
	at, ok := g.env.Send(p, rpcSize+m.Size)
	if !ok || m.Seen(to) || m.due[to] >= now && m.due[to] <= at {
		return
	}
	m.due[to] = at
	g.env.At(at, p)
}

func (g *Routers) cacheMessage(now time.Duration, n *router, m *Message) {
	n.recent = append(n.recent, cached{m: m, tick: g.currentTick(now, n)})
	g.scheduleNextBeat(now, n)
}

func (g *Routers) handleIHave(now time.Duration, n *router, p Packet) {
	want := lists.Filter(p.Msgs, func(m *Message) bool { return !m.Seen(n.i) })
	if len(want) == 0 {
		return
	}
	ask := Packet{Kind: IWant, From: n.i, To: p.From, Msgs: want}
	if at, ok := g.env.Send(ask, rpcSize+idSize*len(want)); ok {
		g.env.At(at, ask)
	}
}

// handleIWant sends the requested messages that are still cached, at most Retransmit times each.
func (g *Routers) handleIWant(now time.Duration, n *router, p Packet) {
	for _, m := range p.Msgs {
		at := slices.IndexFunc(n.recent, func(c cached) bool { return c.m == m })
		if at < 0 {
			continue
		}
		c := &n.recent[at]
		k := slices.IndexFunc(c.sent, func(a resendCount) bool { return a.peer == p.From })
		if k < 0 {
			k = len(c.sent)
			c.sent = append(c.sent, resendCount{peer: p.From})
		}
		if c.sent[k].n++; c.sent[k].n <= g.Retransmit {
			g.sendPayload(now, n.i, p.From, m)
		}
	}
}

func (g *Routers) handleGraft(now time.Duration, n *router, from int32) {
	at := slices.IndexFunc(n.conns, func(c conn) bool { return c.peer == from })
	switch {
	case at < 0 || slices.Contains(n.gossipMesh, from):
		return
	case n.isBackingOff(from, now), g.score(n.i, from) < 0, len(n.gossipMesh) >= g.Dhi && !n.conns[at].outbound:
		n.backOff(from, now+g.Backoff)
		g.sendControl(Prune, n.i, from)
	default:
		n.gossipMesh = append(n.gossipMesh, from)
		g.wakeIfNeeded(now, n)
	}
}

func (g *Routers) sendControl(k Kind, from, to int32) {
	p := Packet{Kind: k, From: from, To: to}
	if at, ok := g.env.Send(p, rpcSize); ok {
		g.env.At(at, p)
	}
}

func (n *router) removeFromGossipMesh(peer int32) bool {
	at := slices.Index(n.gossipMesh, peer)
	if at >= 0 {
		n.gossipMesh = slices.Delete(n.gossipMesh, at, at+1)
	}
	return at >= 0
}

func (n *router) backOff(peer int32, until time.Duration) {
	at := slices.IndexFunc(n.backoff, func(b backoff) bool { return b.peer == peer })
	if at < 0 {
		n.backoff = append(n.backoff, backoff{peer, until})
		return
	}
	n.backoff[at].until = max(n.backoff[at].until, until)
}

// isBackingOff reports whether a peer's GRAFT must be refused. hasBackoffEntry reports whether the
// node avoids grafting the peer, which lasts until the entry is cleared.
func (n *router) isBackingOff(peer int32, now time.Duration) bool {
	return slices.ContainsFunc(n.backoff, func(b backoff) bool { return b.peer == peer && now < b.until })
}

func (n *router) hasBackoffEntry(peer int32) bool {
	return slices.ContainsFunc(n.backoff, func(b backoff) bool { return b.peer == peer })
}
