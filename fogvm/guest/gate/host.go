package gate

import (
	"context"
	"net"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/panics"
)

// SetTime believes the host, but never a time before the owner signed the grant.
func (g *gate) SetTime(now time.Time) {
	if r := g.currentReplica(); r != nil {
		earliest := r.Spec.Grant.Time
		if spec, _ := g.custody.View().Instance(r.Spec.ID); spec.Grant != nil {
			earliest = max(earliest, spec.Grant.Time)
		}
		if floor := time.Unix(int64(earliest), 0); now.Before(floor) {
			now = floor
			if !time.Now().Before(floor) {
				return
			}
		}
	}
	if err := g.machine.setClock(now); err != nil {
		g.log.Error("set time", "err", err)
	}
}

func (g *gate) currentReplica() *replica {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.replica
}

// Power leaves the request to the agent, if one runs or is about to.
func (g *gate) Power(p guestwire.Power) {
	g.update(func() {
		if g.power = &p; !g.hasInit {
			g.requestEnd(p)
		}
	})
}

// Locate keeps the locations for the present agent and its successors.
func (g *gate) Locate(where []guestwire.Location) { g.update(func() { g.locations = &where }) }

// SuggestHome keeps the hint for the agent's configuration.
func (g *gate) SuggestHome(node stmt.Key, address string) {
	const longest = len("255.255.255.255")
	if len(address) <= longest {
		g.update(func() { g.home, g.homeAt = node, address })
	}
}

// SyncDisks needs no agent, so no other field of the host's request can matter.
func (g *gate) SyncDisks() error { return g.machine.flushDisks() }

// ServeCustody answers one call. After an error, the host sees only the end of the stream.
func (g *gate) ServeCustody(_ context.Context, stream net.Conn) {
	var call custody.Call
	if custody.ReadMessage(stream, custody.MaxMessage, &call) != nil {
		return
	}
	reply := g.custody.Handle(call)
	isSent := custody.WriteMessage(stream, reply) == nil
	g.update(func() { // the call may also have brought the key, or news
		if isSent {
			g.sentMarks = reply.State.Marks
		}
	})
}

// ServeMesh passes the host's statements to the agent, which verifies them, and passes its reports back
// without their texts. The stream ends with the agent.
func (g *gate) ServeMesh(ctx context.Context, stream net.Conn) {
	agent := g.awaitAgent(ctx)
	if agent == nil {
		return
	}
	inner, err := agent.Mesh()
	if err != nil {
		return
	}
	defer inner.Close()
	go func() {
		defer panics.Contain(panics.Guest, nil)
		defer inner.Close()
		for {
			news, err := guestwire.ReadNews(stream)
			if err != nil || guestwire.WriteNews(inner, news) != nil {
				return
			}
		}
	}()
	for {
		report, err := guestwire.ReadMeshReport(inner)
		if report.Problem != "" {
			report.Problem = "the guest has refused a statement"
		}
		if err != nil || guestwire.WriteMeshReport(stream, report) != nil {
			return
		}
	}
}

var _ guestwire.GateHandler = (*gate)(nil)
