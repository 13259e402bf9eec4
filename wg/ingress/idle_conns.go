package ingress

import (
	"crypto/tls"
	"net"
	"net/http"
	"time"
)

// Browsers keep their connections open between requests. On a full ingress those make way for new visitors, or one
// popular site would shut all others out.

// leastIdle spares a connection whose last answer may still be on its way, or whose next request is about to come.
const leastIdle = time.Second

// noteState is an http.Server's ConnState.
func (g *clientLimiter) noteState(c net.Conn, state http.ConnState) {
	switch c := c.(type) {
	case *tls.Conn:
		g.noteState(c.NetConn(), state)
	case *replayedConn:
		g.noteState(c.Conn, state)
	case *limitedConn:
		g.mu.Lock()
		defer g.mu.Unlock()
		if c.idle != nil {
			g.idle.Remove(c.idle)
		}
		c.idle = nil
		if state == http.StateIdle {
			c.idle, c.idleSince = g.idle.PushBack(c), time.Now()
		}
	}
}

// relieveMemory follows each new connection.
func (g *clientLimiter) relieveMemory() {
	g.mu.Lock()
	open := g.taken
	g.mu.Unlock()
	if g.isCrowded != nil && g.isCrowded(open) {
		g.closeOldestIdle()
	}
}

// closeOldestIdle reports whether it has found a connection to close.
func (g *clientLimiter) closeOldestIdle() bool {
	c := g.takeOldestIdle()
	if c != nil {
		_ = c.Close() // its client connects again
	}
	return c != nil
}

func (g *clientLimiter) takeOldestIdle() *limitedConn {
	g.mu.Lock()
	defer g.mu.Unlock()
	oldest := g.idle.Front()
	if oldest == nil || time.Since(oldest.Value.(*limitedConn).idleSince) < leastIdle {
		return nil
	}
	c := g.idle.Remove(oldest).(*limitedConn)
	c.idle = nil
	return c
}
