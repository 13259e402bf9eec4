package gossip

import (
	"cmp"
	"slices"
	"time"

	"github.com/formthefog/formation/internal/lists"
)

// Every clearEvery heartbeats, a router drops the back-offs that ended at least slack heartbeats
// ago.
const (
	clearEvery = 15
	slack      = 2
)

// currentTick returns the number of a router's last heartbeat, counted from 0, even if it was
// skipped.
func (g *Routers) currentTick(now time.Duration, n *router) int64 {
	if now < n.start {
		return -1
	}
	return int64((now - n.start) / g.Heartbeat)
}

func (g *Routers) scheduleNextBeat(now time.Duration, n *router) {
	g.beatAt(n, g.currentTick(now, n)+1)
}

func (g *Routers) beatAt(n *router, tick int64) {
	at := n.start + time.Duration(tick)*g.Heartbeat
	if n.up && (n.beat == 0 || at < n.beat) {
		n.beat = at
		g.env.At(at, Packet{Kind: Beat, From: n.i, To: n.i, life: n.life})
	}
}

func (g *Routers) wakeIfNeeded(now time.Duration, n *router) {
	if n.up && g.needsRepair(n) {
		g.scheduleNextBeat(now, n)
	}
}

// needsRepair reports whether a heartbeat would try to change the gossip mesh.
func (g *Routers) needsRepair(n *router) bool {
	l := len(n.gossipMesh)
	if l < g.Dlo && l < len(n.conns) || l >= g.Dhi {
		return true
	}
	inside, outside := n.countOutbound()
	return l >= g.Dlo && inside < g.Dout && outside > 0
}

// countOutbound counts the peers that n has dialled, in its gossip mesh and outside.
func (n *router) countOutbound() (inside, outside int) {
	for _, c := range n.conns {
		switch {
		case !c.outbound:
		case slices.Contains(n.gossipMesh, c.peer):
			inside++
		default:
			outside++
		}
	}
	return inside, outside
}

func (g *Routers) runHeartbeat(now time.Duration, n *router) {
	tick := g.currentTick(now, n)
	n.beat = 0
	if tick%clearEvery == 0 {
		n.backoff = slices.DeleteFunc(n.backoff, func(b backoff) bool { return b.until+slack*g.Heartbeat < now })
	}
	if len(n.gossipMesh) < g.Dlo {
		g.graftPeers(n, g.D-len(n.gossipMesh), func(conn) bool { return true })
	}
	if len(n.gossipMesh) >= g.Dhi {
		g.pruneGossipMesh(now, n)
	}
	if len(n.gossipMesh) >= g.Dlo {
		if out, _ := n.countOutbound(); out < g.Dout {
			g.graftPeers(n, g.Dout-out, func(c conn) bool { return c.outbound })
		}
	}
	if tick%int64(g.Opportunistic.Ticks) == 0 && len(n.gossipMesh) > 1 {
		g.graftOpportunistically(n)
	}
	g.sendIHave(n, tick)
	n.recent = slices.DeleteFunc(n.recent, func(c cached) bool { return tick-c.tick >= int64(g.History) })
	switch {
	case len(n.recent) > 0 || g.needsRepair(n):
		g.beatAt(n, tick+1)
	case g.Opportunistic.Threshold > 0:
		every := int64(g.Opportunistic.Ticks)
		g.beatAt(n, (tick/every+1)*every)
	}
}

// graftPeers grafts up to k random peers that pass ok.
func (g *Routers) graftPeers(n *router, k int, ok func(conn) bool) {
	var from []int32
	for _, c := range n.conns {
		if ok(c) && !slices.Contains(n.gossipMesh, c.peer) && !n.hasBackoffEntry(c.peer) && g.score(n.i, c.peer) >= 0 {
			from = append(from, c.peer)
		}
	}
	n.rng.Shuffle(len(from), func(i, j int) { from[i], from[j] = from[j], from[i] })
	for _, p := range from[:min(k, len(from))] {
		n.gossipMesh = append(n.gossipMesh, p)
		g.sendControl(Graft, n.i, p)
	}
}

// pruneGossipMesh prunes the gossip mesh to D peers: the best Dscore, and random others, with at least Dout
// outbound connections among them.
func (g *Routers) pruneGossipMesh(now time.Duration, n *router) {
	list := slices.Clone(n.gossipMesh)
	shuffle := func(l []int32) { n.rng.Shuffle(len(l), func(i, j int) { l[i], l[j] = l[j], l[i] }) }
	shuffle(list)
	slices.SortStableFunc(list, func(a, b int32) int { return cmp.Compare(g.score(n.i, b), g.score(n.i, a)) })
	shuffle(list[g.Dscore:])
	outbound := func(p int32) bool {
		return slices.ContainsFunc(n.conns, func(c conn) bool { return c.peer == p && c.outbound })
	}
	if lists.Count(list[:g.D], outbound) < g.Dout {
		// Move the required number of outbound peers to the front.
		front := lists.Filter(list, outbound)
		front = front[:min(len(front), g.Dout)]
		list = append(front, slices.DeleteFunc(list, func(p int32) bool { return slices.Contains(front, p) })...)
	}
	for _, p := range list[g.D:] {
		n.removeFromGossipMesh(p)
		n.backOff(p, now+g.Backoff)
		g.sendControl(Prune, n.i, p)
	}
}

// graftOpportunistically grafts peers that score above the gossip mesh's median, if that median is low.
func (g *Routers) graftOpportunistically(n *router) {
	scores := lists.Map(n.gossipMesh, func(p int32) float64 { return g.score(n.i, p) })
	slices.Sort(scores)
	if median := scores[len(scores)/2]; median < g.Opportunistic.Threshold {
		g.graftPeers(n, g.Opportunistic.Grafts, func(c conn) bool { return g.score(n.i, c.peer) > median })
	}
}

func (g *Routers) sendIHave(n *router, tick int64) {
	var ids []*Message
	for _, c := range n.recent {
		if tick-c.tick <= int64(g.Gossip) {
			ids = append(ids, c.m)
		}
	}
	if len(ids) == 0 {
		return
	}
	var to []int32
	for _, c := range n.conns {
		if !slices.Contains(n.gossipMesh, c.peer) {
			to = append(to, c.peer)
		}
	}
	k := min(len(to), max(g.Dlazy, int(g.Factor*float64(len(to)))))
	for i := range k {
		j := i + n.rng.IntN(len(to)-i)
		to[i], to[j] = to[j], to[i]
		p := to[i]
		// Only announcements of messages that the peer lacks need an event.
		at, ok := g.env.Send(Packet{Kind: IHave, From: n.i, To: p}, rpcSize+idSize*len(ids))
		if !ok {
			continue
		}
		if missing := lists.Filter(ids, func(m *Message) bool { return !m.Seen(p) }); len(missing) > 0 {
			g.env.At(at, Packet{Kind: IHave, From: n.i, To: p, Msgs: missing})
		}
	}
}
