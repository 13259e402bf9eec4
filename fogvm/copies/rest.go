package copies

import (
	"context"
	"net"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/internal/wakeup"
)

// While a replica writes nothing, the links to its standbys rest, and so does its holder. The heartbeat between two
// nodes is then that of Config.IsDead, however many volumes they share.
const (
	restingTick = 5 * time.Second
	// repeatEvery is how often a standby gets a report that it has had before. Its link shows that it is needed.
	repeatEvery = 5 * time.Minute
)

// judgeRest takes the resting link of a dead node for a silent one, and reports whether all feeds rest.
func (p *part) judgeRest(h *holder, links []disklog.Link) bool {
	resting := 0
	for i, l := range links {
		if l.Rests && p.s.cfg.IsDead(l.Member.Node) {
			links[i].Silent = silenceLimit
		} else if l.Rests {
			resting++
		}
	}
	return resting > 0 && resting == len(h.feeds)
}

// endRest is called when a stream carries something or has ended, and when the checkpoints change.
func (p *part) endRest(h *holder) {
	if h.mayRest.Swap(false) {
		wakeup.Send(p.wake)
	}
}

// watchCheckpoints returns nil unless the holder rests. The function waits until the checkpoints have changed
// since this call. The wait is limited, because only a look at the files finds one that has vanished.
func (p *part) watchCheckpoints(ctx context.Context, h *holder, f *feed) (rest func()) {
	if p.s.cfg.CheckpointsTouched == nil || !h.mayRest.Load() {
		return nil
	}
	touched := p.s.cfg.CheckpointsTouched(p.id)
	return func() {
		select {
		case <-ctx.Done():
		case <-touched:
		case <-time.After(time.Minute):
		case <-f.broke:
		}
	}
}

type wakingConn struct {
	net.Conn
	p *part
	h *holder
}

func (c wakingConn) Write(data []byte) (int, error) {
	c.p.endRest(c.h)
	return c.Conn.Write(data)
}

// acceptedReport is the last report that a member has accepted.
type acceptedReport struct {
	by     rules.Member
	record rules.Record
	floor  rules.Position
	at     time.Time
}

// hasReport reports whether a node that follows the log needs no report of this record and floor.
func (h *holder) hasReport(node stmt.Key, record rules.Record, status disklog.Status) bool {
	link, _ := linkTo(status, node)
	h.mu.Lock()
	defer h.mu.Unlock()
	last := h.reports[node]
	return link.Idle && link.Silent < silenceLimit && h.members[node].answers && last.by == link.Member &&
		!record.IsNewer(last.record) && last.floor == status.Floor && time.Since(last.at) < repeatEvery
}
