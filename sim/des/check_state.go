package des

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
)

// Placement returns the nodes on which each replica's VM runs, whether or not their daemons are up.
func (s *Sim) Placement() map[plan.Slot][]int {
	out := map[plan.Slot][]int{}
	for i, n := range s.nodes {
		for _, id := range slices.Sorted(maps.Keys(n.vms)) {
			if v := n.vms[id]; v.run && v.goneAt == 0 && v.upAt <= s.now && (!v.Leased || n.isExecuting(v)) {
				out[v.Slot] = append(out[v.Slot], i)
			}
		}
	}
	return out
}

// Unserved describes each wanted replica that does not run on exactly one honest node or lacks copies,
// and each running VM that is not wanted.
func (s *Sim) Unserved() []string { return s.UnservedBut(nil) }

// UnservedBut is Unserved without the instances whose IDs are in exempt.
func (s *Sim) UnservedBut(exempt map[string]bool) []string {
	var bad []string
	running := map[plan.Slot][]int{}
	for _, i := range s.Honest() {
		n := s.nodes[i]
		for _, id := range slices.Sorted(maps.Keys(n.vms)) {
			if v := n.vms[id]; v.run && v.upAt <= s.now && (!v.Leased || n.isExecuting(v)) {
				running[v.Slot] = append(running[v.Slot], i)
			}
		}
	}
	for _, o := range s.owners {
		for _, spec := range o.author.Instances() {
			if exempt[spec.ID] {
				maps.DeleteFunc(running, func(at plan.Slot, _ []int) bool { return at.Instance == spec.ID })
				continue
			}
			for slot := range activeReplicas(spec) {
				at := plan.Slot{Instance: spec.ID, Slot: slot}
				if len(running[at]) != 1 {
					bad = append(bad, fmt.Sprintf("%.8s/%d runs on %v", spec.ID, slot, running[at]))
				} else if spec.HasCopies() {
					if missing := s.describeMissingCopies(spec, at, running[at][0]); missing != "" {
						bad = append(bad, missing)
					}
				}
				delete(running, at)
			}
		}
	}
	for at, on := range running {
		bad = append(bad, fmt.Sprintf("%.8s/%d is not wanted, but runs on %v", at.Instance, at.Slot, on))
	}
	slices.Sort(bad)
	return bad
}

// Converged reports whether all honest nodes have the same statements.
func (s *Sim) Converged() bool {
	var first *sharedState
	for _, i := range s.Honest() {
		h := s.nodes[i].shared
		if first == nil {
			first = h
		}
		if h.print != first.print {
			return false
		}
	}
	return true
}

func (s *Sim) onePerState() (out []*node) {
	seen := map[uint64]bool{}
	for _, i := range s.Honest() {
		if n := s.nodes[i]; !seen[n.shared.id] {
			seen[n.shared.id] = true
			out = append(out, n)
		}
	}
	return out
}

// CheckEqualViews checks that the views of all honest nodes render to the same bytes.
func (s *Sim) CheckEqualViews() {
	var want string
	of := s.onePerState()
	for _, n := range of {
		got := Render(n.currentView().view)
		if want == "" {
			want = got
		}
		if got != want {
			s.reportBroken(ViewsEqual, "views of %v and %v differ", of[0], n)
			return
		}
	}
}

// CheckAcknowledged checks that no statement is lost that a node acknowledged to an owner. Call it
// once the nodes have converged.
func (s *Sim) CheckAcknowledged() {
	for _, n := range s.onePerState() {
		again := s.pool.rebuildState(n.shared.state.Held())
		for _, v := range s.acked {
			st := v.Statement()
			if changed, err := again.ApplyVerified(v, time.Time{}); changed || err != nil && !crdt.Transient(err) {
				s.reportBroken(AckedKept, "%v has lost the acknowledged %s statement %.8s of %.12s (%v)", n, st.Kind, st.ID, st.Author, err)
			}
		}
	}
}

// Acknowledged returns how many statements were acknowledged to owners.
func (s *Sim) Acknowledged() int { return len(s.acked) }

// Render returns the whole content of a View as text.
func Render(v *crdt.View) string {
	var b strings.Builder
	line := func(what string, x any) {
		j, err := json.Marshal(x)
		if err != nil {
			j = []byte(err.Error())
		}
		fmt.Fprintf(&b, "%s %s\n", what, j)
	}
	for _, spec := range v.Instances() {
		line("instance", spec)
		line("claims", v.Claims(spec.ID))
	}
	for _, n := range v.Nodes() {
		line("node", n)
		line("claims", v.ClaimsBy(n.Key))
	}
	for _, k := range v.Members() {
		line("member", []any{k, v.Roles(k), v.Revoked(k), v.OperatorOf(k)})
	}
	line("any owner", v.AnyOwner())
	line("bases", v.Bases())
	return b.String()
}
