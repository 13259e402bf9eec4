package des

import (
	"bytes"
	"fmt"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/sim/chance"
)

// sharedState is a state that one or more nodes use. It changes only while it has a single user.
type sharedState struct {
	id    uint64
	users int
	state *crdt.State
	print stmt.ID
	world *worldView // built on demand
	past  *worldView // the last one that was built
}

// statePool stores equal states once, so that a thousand nodes fit in memory. A node that learns
// something new gets a fork, or joins the nodes that have learnt the same.
type statePool struct {
	sim     *Sim
	last    uint64
	byID    map[uint64]*sharedState
	byPrint map[stmt.ID]*sharedState
	merges  map[mergeKey]mergeResult
	made    map[stmt.ID]stmt.Verified // every statement of this run
	byRaw   map[*byte]stmt.Verified   // the same, by the address of Raw
	forks   int
}

// shareFrom is the swarm size from which sharing states pays off.
const shareFrom = 64

type mergeKey struct {
	from uint64
	what stmt.ID
}

type mergeResult struct {
	to   uint64
	news []stmt.Verified
	errs []error
}

func newPool(s *Sim) *statePool {
	return &statePool{
		sim: s, byID: map[uint64]*sharedState{}, byPrint: map[stmt.ID]*sharedState{}, merges: map[mergeKey]mergeResult{},
		made: map[stmt.ID]stmt.Verified{}, byRaw: map[*byte]stmt.Verified{},
	}
}

// batch is statements that travel together.
type batch struct {
	name stmt.ID // digest of the list
	vs   []stmt.Verified
	size int
}

func newBatch(vs []stmt.Verified) batch {
	b := batch{vs: vs}
	for i, v := range vs {
		st := v.Statement()
		h := chance.Draw(uint64(i))
		for j := range st.ID {
			b.name[j] ^= st.ID[j] ^ byte(h>>(8*(j%8)))
		}
		b.size += len(st.Raw) + 4
	}
	return b
}

func (p *statePool) addVerified(v stmt.Verified) {
	st := v.Statement()
	p.byRaw[&st.Raw[0]], p.made[st.ID] = v, v
}

func (p *statePool) verifyOnce(raw []byte) (stmt.Verified, error) {
	if v, ok := p.byRaw[&raw[0]]; ok {
		return v, nil
	}
	st, err := stmt.Peek(raw, p.sim.network)
	if err != nil {
		return stmt.Verified{}, err
	}
	if v, ok := p.made[st.ID]; ok && bytes.Equal(v.Statement().Raw, raw) {
		return v, nil
	}
	v, err := stmt.Check(raw, p.sim.network)
	if err == nil {
		p.addVerified(v)
	}
	return v, err
}

// acquireState returns the state that these statements give.
func (p *statePool) acquireState(vs []stmt.Verified) *sharedState {
	h := &sharedState{state: p.emptyState()}
	for _, v := range vs {
		_, _ = h.state.ApplyVerified(v, time.Time{}) // a log also has superseded statements
	}
	return p.internState(h)
}

func (p *statePool) emptyState() *crdt.State {
	return crdt.NewState(p.sim.network, p.sim.root, crdt.NewModel())
}

func (p *statePool) releaseState(h *sharedState) {
	h.users--
	if h.users == 0 {
		p.unindexState(h)
	}
}

func (p *statePool) unindexState(h *sharedState) {
	delete(p.byID, h.id)
	if p.byPrint[h.print] == h {
		delete(p.byPrint, h.print)
	}
}

// internState registers a new or changed state, and adds a user to it. It returns an equal state
// instead, if there is one.
func (p *statePool) internState(h *sharedState) *sharedState {
	h.print = h.state.Fingerprint()
	// The fingerprint ignores pending statements, so only states without any are surely equal.
	if o := p.byPrint[h.print]; o != nil && o != h && o.state.Pending() == 0 && h.state.Pending() == 0 {
		o.users++
		return o
	}
	p.last++
	h.id, h.users, h.world = p.last, h.users+1, nil
	p.byID[h.id] = h
	if len(p.sim.nodes) >= shareFrom {
		p.byPrint[h.print] = h
	}
	return h
}

// applyBatch merges a batch into one node's state. It returns the resulting state, the new
// statements, and each statement's error.
func (p *statePool) applyBatch(h *sharedState, b batch) (*sharedState, mergeResult) {
	key := mergeKey{h.id, b.name}
	if out, ok := p.merges[key]; ok {
		if out.to == h.id {
			return h, out
		}
		if to := p.byID[out.to]; to != nil {
			to.users++
			p.releaseState(h)
			return to, out
		}
	}
	next := h
	if h.users == 1 {
		p.unindexState(h)
		h.users = 0
	} else {
		next = p.forkState(h)
	}
	before := next.state.Pending()
	var out mergeResult
	for _, v := range b.vs {
		changed, err := next.state.ApplyVerified(v, time.Time{})
		if changed {
			out.news = append(out.news, v)
		}
		out.errs = append(out.errs, err)
	}
	if next != h && len(out.news) == 0 && next.state.Pending() == before {
		out.to = h.id
		p.cacheMerge(key, out)
		return h, out
	}
	if next != h {
		h.users--
	}
	to := p.internState(next)
	out.to = to.id
	p.cacheMerge(key, out)
	return to, out
}

// maxCachedMerges limits the cache of merges. Clearing it only costs time.
const maxCachedMerges = 1 << 14

func (p *statePool) cacheMerge(key mergeKey, out mergeResult) {
	if len(p.merges) >= maxCachedMerges {
		clear(p.merges)
	}
	p.merges[key] = out
}

// One fork in forkSample is compared with a state that is rebuilt from its statements.
const forkSample = 256

// forkState returns a copy of h that no node uses yet.
func (p *statePool) forkState(h *sharedState) *sharedState {
	p.forks++
	next, err := h.state.Fork(crdt.NewModel())
	if err != nil {
		p.sim.engineError("fork: %v", err)
		next = p.rebuildState(h.state.Held())
	}
	if p.sim.cfg.Mutant == LossyFork {
		held := h.state.Held()
		next = p.rebuildState(held[:len(held)-1])
	}
	if p.forks%forkSample == 1 {
		a, b := next.Fingerprint(), p.rebuildState(h.state.Held()).Fingerprint()
		if a != b {
			p.sim.reportBroken(SameStatement, "a fork differs from the state rebuilt from its statements: %s, %s", fmt.Sprint(a)[:8], fmt.Sprint(b)[:8])
		}
	}
	return &sharedState{state: next, past: h.past}
}

func (p *statePool) rebuildState(raws [][]byte) *crdt.State {
	c := p.emptyState()
	for _, raw := range raws {
		v, err := p.verifyOnce(raw)
		if err == nil {
			_, err = c.ApplyVerified(v, time.Time{})
		}
		if err != nil {
			p.sim.reportBroken(SameStatement, "a stored statement is refused: %v", err)
		}
	}
	return c
}
