package copies

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
)

// feed keeps the log and the checkpoints flowing to one node.
type feed struct {
	end         context.CancelFunc
	retry       chan struct{}          // there is a new log
	broke       chan struct{}          // it has stopped streaming
	streaming   atomic.Bool            // it has caught up
	hasMirrored atomic.Bool            // the holder has got the checkpoints that only this node had
	sentStamp   atomic.Pointer[string] // of the checkpoints that the node has got; nil while it lacks some
	inStepAt    time.Time              // only the part's loop touches these two
	behind      uint64
	mu          sync.Mutex
	lastError   string
	mirrorFail  string
}

// problem tells why the feed does not work, or is empty. f may be nil.
func (f *feed) problem() string {
	if f == nil {
		return ""
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return cmp.Or(f.lastError, f.mirrorFail)
}

func (f *feed) setProblem(into *string, text string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	*into = text
}

// keepFeeds runs one feed for each standby of a record, and for each wanted one.
func (p *part) keepFeeds(h *holder, rule rules.Rule, want Want, status disklog.Status) {
	nodes := slices.Clone(h.wantedStandbys(rule, want))
	for _, r := range append([]rules.Record{rule.Chosen}, rule.Pending...) {
		if r.Epoch == h.epoch {
			nodes = append(nodes, nodesOf(r.Standbys)...)
		}
	}
	for node, f := range h.feeds {
		if !slices.Contains(nodes, node) {
			f.end()
			delete(h.feeds, node)
		}
	}
	for _, node := range nodes {
		f := h.feeds[node]
		if f == nil && node != p.s.cfg.Self {
			ctx, end := context.WithCancel(h.ctx)
			f = &feed{end: end, retry: make(chan struct{}, 1), broke: make(chan struct{}, 1)}
			h.feeds[node], h.proposedAt = f, time.Now()
			h.tasks.Go(func() { p.feedLog(ctx, h, node, f) })
			h.tasks.Go(func() { p.feedCheckpoints(ctx, h, node, f) })
		}
		if f != nil {
			link, _ := linkTo(status, node)
			f.streaming.Store(link.Streaming)
			if !link.Streaming {
				wakeup.Send(f.broke)
			}
		}
	}
}

func linkTo(status disklog.Status, node stmt.Key) (disklog.Link, bool) {
	return lists.Find(status.Links, func(l disklog.Link) bool { return l.Member.Node == node })
}

// failedRetry is the longest pause after a stream that failed, as on a full disk. Each new stream
// compares and sends again.
const failedRetry = 30 * time.Second

func (p *part) feedLog(ctx context.Context, h *holder, node stmt.Key, f *feed) {
	var pause time.Duration
	for ctx.Err() == nil {
		began, limit := time.Now(), lastRetry/2
		streamed, err := p.feedOnce(ctx, h, node, f)
		if err != nil && ctx.Err() == nil {
			p.log.Debug("the stream to a standby has ended", "peer", node, "err", err)
		}
		if streamed {
			limit = failedRetry
		}
		if f.streaming.Swap(false) && time.Since(began) > silenceLimit {
			pause = 0
		}
		wakeup.Send(f.broke)
		pause = min(max(2*pause, firstRetry/2), limit)
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		case <-f.retry:
			pause = 0
		}
	}
}

// feedOnce streams until the stream ends. streamed is false if the node has not accepted it.
func (p *part) feedOnce(ctx context.Context, h *holder, node stmt.Key, f *feed) (streamed bool, err error) {
	lead := p.leadState()
	if lead.log == nil || lead.rule.Epoch != h.epoch || lead.rule.Chosen.IsZero() {
		return false, nil
	}
	q := request{Op: opFollow, ID: p.id, Origin: lead.rule.Chosen.Origin, Epoch: h.epoch, Forced: lead.rule.Chosen.Forced}
	if lead.rule.Holds() {
		q.Record = lead.rule.Chosen
	}
	conn, a, err := p.s.open(ctx, node, q, diskTimeout)
	if ctx.Err() == nil {
		p.noteAnswer(h, node, a, err)
	}
	if err != nil {
		f.setProblem(&f.lastError, "it does not answer")
		return false, err
	}
	defer conn.Close()
	f.setProblem(&f.lastError, a.Refusal)
	if a.Refusal != "" || a.Member.ID == 0 {
		return false, errors.New(a.Refusal)
	}
	if p.leadState().rule.Epoch != h.epoch {
		return false, nil
	}
	paced := &pacedConn{Conn: conn, ctx: ctx, pace: p.s.pace, isFree: f.streaming.Load}
	defer p.endRest(h)
	err = lead.log.Feed(ctx, a.Member, wakingConn{paced, p, h}, 0)
	if err != nil && p.leadState().runs == lead.runs {
		f.setProblem(&f.lastError, "its stream has ended: "+err.Error())
	}
	return true, err
}

// checkpointsEvery is how often a holder looks for new checkpoints.
const checkpointsEvery = time.Second

// feedCheckpoints mirrors the checkpoints whenever they change, once the standby has the disks.
func (p *part) feedCheckpoints(ctx context.Context, h *holder, node stmt.Key, f *feed) {
	var failedStamp string
	var retryAt time.Time
	tick := func() { wakeup.Sleep(ctx, checkpointsEvery) }
	for pause, wait := checkpointsEvery, tick; ; {
		wait()
		if ctx.Err() != nil {
			return
		}
		wait = tick
		if !f.streaming.Load() || !p.leadState().rule.Holds() {
			f.sentStamp.Store(nil) // it may be a new copy when it returns
			continue
		}
		rest := p.watchCheckpoints(ctx, h, f)
		stamp, err := p.s.cfg.Host.CheckpointsStamp(p.id)
		if stamp == failedStamp && time.Now().Before(retryAt) {
			continue // a change ends the pause, because the owner may have deleted a damaged checkpoint
		}
		if sent := f.sentStamp.Load(); err == nil && (sent == nil || *sent != stamp) {
			f.sentStamp.Store(nil)
			p.endRest(h)
			if err = p.sendCheckpoints(ctx, h, node); err == nil {
				_, err = p.changeMembership(func(m *membership) error {
					if m.isActive() {
						m.SentCheckpoints = stamp
					}
					return nil
				})
			}
		}
		if err != nil {
			f.setProblem(&f.mirrorFail, "its checkpoints are not copied: "+err.Error())
			pause = min(2*pause, 10*failedRetry)
			failedStamp, retryAt = stamp, time.Now().Add(pause)
			p.endRest(h)
			continue
		}
		f.setProblem(&f.mirrorFail, "")
		f.hasMirrored.Store(true)
		if f.sentStamp.Swap(&stamp) == nil || !retryAt.IsZero() {
			p.endRest(h)
		}
		pause, retryAt = checkpointsEvery, time.Time{}
		if rest != nil {
			wait = rest
		}
	}
}

// noteNewCheckpoints marks the target of a move if it lacks a checkpoint that its feed has yet to notice.
func (p *part) noteNewCheckpoints(peers []Peer, target stmt.Key) {
	at := slices.IndexFunc(peers, func(peer Peer) bool { return peer.Node == target })
	if at < 0 || peers[at].LacksCheckpoints {
		return
	}
	stamp, err := p.s.cfg.Host.CheckpointsStamp(p.id)
	if err != nil {
		peers[at].Problem = "the holder cannot list its checkpoints: " + err.Error()
	}
	peers[at].LacksCheckpoints = err != nil || stamp != peers[at].sentStamp
}

func (p *part) sendCheckpoints(ctx context.Context, h *holder, node stmt.Key) error {
	conn, a, err := p.s.open(ctx, node, request{Op: opCheckpoints, ID: p.id, Origin: p.membership().Origin, Epoch: h.epoch}, diskTimeout)
	if err != nil {
		return err
	}
	defer conn.Close()
	if a.Refusal != "" {
		return errors.New(a.Refusal)
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	return p.s.cfg.Host.SendCheckpoints(ctx, p.id, &pacedConn{Conn: conn, ctx: ctx, pace: p.s.pace, isFree: func() bool { return false }}, 0)
}

// paceBurst is the most bytes that a paced stream writes at once.
const paceBurst = 256 << 10

// pacedConn shares the node's speed for catching up with all other streams, unless isFree.
type pacedConn struct {
	net.Conn
	ctx    context.Context
	pace   *rate.Limiter // nil: no limit
	isFree func() bool
}

func (c *pacedConn) Write(data []byte) (written int, err error) {
	for c.pace != nil && !c.isFree() && len(data) > 0 && err == nil {
		n := min(len(data), paceBurst/4)
		if err = c.pace.WaitN(c.ctx, n); err == nil {
			n, err = c.Conn.Write(data[:n])
			written, data = written+n, data[n:]
		}
	}
	if err != nil || len(data) == 0 {
		return written, err
	}
	n, err := c.Conn.Write(data)
	return written + n, err
}

// showPeers puts the standbys in the status.
func (p *part) showPeers(h *holder, status disklog.Status) {
	rule := p.leadState().rule
	var peers []Peer
	for node, f := range h.feeds {
		link, linked := linkTo(status, node)
		peer := Peer{Node: node, State: Behind, Problem: f.problem(), LacksCheckpoints: true}
		if sent := f.sentStamp.Load(); sent != nil {
			peer.LacksCheckpoints, peer.sentStamp = false, *sent
		}
		if linked {
			f.behind = link.BehindBytes
		}
		isListed := func(r rules.Record) bool { return slices.Contains(nodesOf(r.Standbys), node) }
		switch {
		case rule.Holds() && isListed(rule.Chosen) && isListed(rule.Newest()) && !h.isOverdue(rule.Chosen, node):
			peer.State = InStep
			if link.Streaming || f.inStepAt.IsZero() {
				f.inStepAt = time.Now().Add(-link.Silent)
			}
			f.mu.Lock()
			peer.Problem = f.mirrorFail
			f.mu.Unlock()
		case linked && link.Silent < silenceLimit:
			peer.State = CatchingUp
		case p.s.cfg.IsDead(node):
			peer.State = Lost
		}
		peer.InStepAt, peer.BehindBytes = f.inStepAt, f.behind
		peers = append(peers, peer)
	}
	slices.SortFunc(peers, func(a, b Peer) int { return a.Node.Compare(b.Node) })
	p.update(func() {
		if p.lead.rule.Epoch == h.epoch {
			p.peers, p.safe = peers, p.lead.log != nil && p.lead.runs == h.runs && !status.Kept.Before(h.openedAt)
		}
	})
}

// isOverdue reports whether a standby of a record has been out of step for too long to stay in it.
func (h *holder) isOverdue(r rules.Record, node stmt.Key) bool {
	since, isBad := h.badSince[r.Standbys[slices.Index(nodesOf(r.Standbys), node)]]
	return isBad && time.Since(since) >= silenceLimit
}
