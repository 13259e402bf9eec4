package live

import (
	"fmt"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/sim/des"
)

// Converged reports whether all running nodes have the same statements.
func (s *Swarm) Converged() bool {
	var want stmt.ID
	for k, i := range s.Up() {
		got := s.nodes[i].state.Fingerprint()
		if k == 0 {
			want = got
		}
		if got != want {
			return false
		}
	}
	return true
}

// Lonely returns the running nodes that have fewer than the given number of peers.
func (s *Swarm) Lonely(peers int) []int {
	return lists.Filter(s.Up(), func(i int) bool { return len(s.nodes[i].net.Peers()) < peers })
}

// Lacking returns the running nodes whose view lacks the instance with this ID.
func (s *Swarm) Lacking(instance string) []int {
	return lists.Filter(s.Up(), func(i int) bool {
		_, has := s.nodes[i].state.View().Instance(instance)
		return !has
	})
}

// UnequalViews returns an error if the views of two running nodes differ.
func (s *Swarm) UnequalViews() error {
	var want string
	up := s.Up()
	for k, i := range up {
		got := des.Render(s.nodes[i].state.View())
		if k == 0 {
			want = got
		}
		if got != want {
			return fmt.Errorf("views of nodes %d and %d differ", up[0], i)
		}
	}
	return nil
}

// Unacknowledged returns an error if the running nodes lack a statement that was acknowledged to an
// owner. Call it once they have converged.
func (s *Swarm) Unacknowledged() error {
	up := s.Up()
	if len(up) == 0 || !s.Converged() {
		return fmt.Errorf("%d nodes are up, and they do not agree", len(up))
	}
	again := crdt.NewState(s.id, stmt.KeyOf(s.root), crdt.NewModel())
	for _, raw := range s.nodes[up[0]].state.Held() {
		if _, err := again.Apply(raw, time.Time{}); err != nil && !crdt.Transient(err) {
			return fmt.Errorf("statement on node %d: %w", up[0], err)
		}
	}
	for _, v := range s.acked {
		st := v.Statement()
		if changed, err := again.ApplyVerified(v, time.Time{}); changed || err != nil && !crdt.Transient(err) {
			return fmt.Errorf("the acknowledged %s statement %.8s is lost (%v)", st.Kind, st.ID, err)
		}
	}
	return nil
}
