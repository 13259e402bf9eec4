package overviewtest

import (
	"context"
	"maps"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/siteurls"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
)

// node is the answering node: a state in memory, and the nodes that it takes for dead.
type node struct {
	self     stmt.Key
	worlds   api.WorldCache
	statuses atomic.Int64

	mu      sync.Mutex
	state   *crdt.State
	dead    map[stmt.Key]time.Duration
	changed chan struct{} // closed and replaced at each change of state
}

func newNode(self stmt.Key) *node {
	n := &node{self: self, state: crdt.NewState(network, stmt.Key{}, crdt.NewModel()), dead: map[stmt.Key]time.Duration{}, changed: make(chan struct{})}
	n.worlds.Build = func(v *crdt.View) world.World {
		n.mu.Lock()
		defer n.mu.Unlock()
		return world.Of(v, self, maps.Clone(n.dead))
	}
	n.worlds.Verdicts = func() uint64 {
		n.mu.Lock()
		defer n.mu.Unlock()
		return uint64(len(n.dead))
	}
	return n
}

func (n *node) handler() http.Handler {
	return api.NewHandler(api.Config{
		State: n, Statements: n, Placement: n, Packs: n, Host: n, Root: n, World: n.worlds.Of, Version: "test",
		Mesh:         func() api.Mesh { return api.Mesh{} },
		PublicURLs:   siteurls.Cache(stmt.Settings{}.Full().Zone),
		FreeCapacity: func(v *crdt.View, record crdt.Node) crdt.Resources { return n.worlds.Of(v).Free(record) },
	})
}

// publish applies the statements that sign returns for the present state.
func (n *node) publish(sign func(*crdt.State) ([]stmt.Verified, error)) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	list, err := sign(n.state)
	for i := 0; i < len(list) && err == nil; i++ {
		_, err = n.state.ApplyVerified(list[i], time.Now())
	}
	close(n.changed)
	n.changed = make(chan struct{})
	return err
}

func (n *node) markDead(k stmt.Key) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.dead[k] = time.Second
}

func (n *node) View() *crdt.View {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.state.View()
}

func (n *node) Watch(ctx context.Context) <-chan *crdt.View {
	out := make(chan *crdt.View)
	go func() {
		defer close(out)
		for ctx.Err() == nil {
			n.mu.Lock()
			v, changed := n.state.View(), n.changed
			n.mu.Unlock()
			wakeup.Put(ctx, out, v)
			wakeup.Wait(ctx, changed)
		}
	}()
	return out
}

func (n *node) Submit(_ context.Context, raws ...[]byte) (ids []stmt.ID, err error) {
	err = n.publish(func(*crdt.State) (list []stmt.Verified, err error) {
		for _, raw := range raws {
			v, err := stmt.Check(raw, network)
			if err != nil {
				return nil, err
			}
			list, ids = append(list, v), append(ids, v.Statement().ID)
		}
		return list, nil
	})
	return ids, err
}

func (n *node) OwnerStatements(owner stmt.Key) [][]byte {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.state.OwnerStatements(owner)
}

func (n *node) DeviceStatements(owner stmt.Key) [][]byte {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.state.DeviceStatements(owner)
}

func (n *node) ClaimStatements(instance string) [][]byte {
	id, err := appspec.ParseDocID(instance)
	if err != nil {
		return nil // no instance has such an ID
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.state.ClaimStatements(id)
}

func (n *node) Omitted(string) []crdt.Omission     { return nil }
func (n *node) Equivocations() []crdt.Equivocation { return nil }

func (n *node) Status(v *crdt.View, s appspec.Spec) (word, reason string, code codes.Code) {
	n.statuses.Add(1)
	return explain.StatusWithCode(n.worlds.Of(v), &s)
}

func (n *node) Explain(*crdt.View, appspec.Spec) api.Explain {
	return api.Explain{Eligible: []api.ExplainNode{}, Excluded: []api.ExplainNode{}, Slots: []api.ExplainSlot{}}
}

func (n *node) Claims(v *crdt.View, instance string) []crdt.Claim { return v.Claims(instance) }
func (n *node) WantedHolders(v *crdt.View, cid string) int        { return n.worlds.Of(v).WantedHolders(cid) }

func (n *node) Live(k stmt.Key) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, dead := n.dead[k]; dead {
		return "dead"
	}
	return "alive"
}

func (n *node) Self(api.Caller) api.Self {
	return api.Self{Node: api.Node{Key: n.self}, Network: api.Network{Name: "test", ID: network.String(), Short: network.Short(), Open: true}}
}

// connections is about the number of connections that a real node keeps.
const connections = 24

func (n *node) Peers() []api.Peer {
	out, nodes := []api.Peer{}, n.View().Nodes()
	for i, record := range nodes[:min(len(nodes), connections)] {
		if record.Key != n.self && n.Live(record.Key) == "alive" {
			out = append(out, api.Peer{ID: record.Key.String(), Role: "node", Direct: i%8 != 7, Latency: 0.002 * float64(i+1)})
		}
	}
	return out
}

func (n *node) Doctor(context.Context) []api.Check { return []api.Check{} }
func (n *node) Capacity() api.Capacity             { return api.Capacity{} }

func (n *node) List(context.Context) ([]api.Pack, error) { return nil, nil }

func (n *node) Fetch(context.Context, stmt.Key, string, api.FetchRequest, func(api.FetchProgress)) error {
	return api.Problemf(api.ExitFailed, "this node has no store")
}

var errNoRoot = api.Problemf(api.ExitNotAllowed, "this node lacks the root key")

func (n *node) Forget(context.Context, stmt.Key, bool) error           { return errNoRoot }
func (n *node) NameOperator(context.Context, stmt.Key, stmt.Key) error { return errNoRoot }
