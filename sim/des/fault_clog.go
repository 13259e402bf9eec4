package des

import (
	"slices"
	"time"

	"github.com/formthefog/formation/internal/lists"
)

// clogs holds back all messages to and from some nodes. Their links stay up but nothing gets
// through, as when a queue on the path is full.
type clogs struct {
	nodes []int32
	held  []event
}

func (c *clogs) isClogged(i int32) bool { return len(c.nodes) > 0 && slices.Contains(c.nodes, i) }

// holdBack keeps a message if either end is clogged, and reports whether it did.
func (c *clogs) holdBack(e *event) bool {
	if !c.isClogged(e.from) && !c.isClogged(e.node) {
		return false
	}
	c.held = append(c.held, *e)
	return true
}

// Clog holds back all messages to and from a node until Unclog.
func (s *Sim) Clog(i int) {
	if c := &s.clogs; !slices.Contains(c.nodes, int32(i)) {
		c.nodes = append(c.nodes, int32(i))
		s.Seen["clog"]++
	}
}

// Unclog releases the messages that were held back for a node, all at once.
func (s *Sim) Unclog(i int) {
	c := &s.clogs
	at := slices.Index(c.nodes, int32(i))
	if at < 0 {
		return
	}
	c.nodes = slices.Delete(c.nodes, at, at+1)
	held := c.held
	c.held = nil
	for _, e := range held {
		e.at = s.now + time.Microsecond
		s.pushEvent(e) // held back again if the other end is clogged
	}
	s.Seen["unclog"]++
}

// Clogged returns the clogged nodes, in the order in which they were clogged.
func (s *Sim) Clogged() []int {
	return lists.Map(s.clogs.nodes, func(i int32) int { return int(i) })
}
