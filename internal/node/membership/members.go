package membership

import (
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/protocol/rootkey"
)

// CountOtherNodes counts the nodes except self, which may not have published its record yet.
func CountOtherNodes(v *crdt.View, self stmt.Key) int {
	n := len(v.Nodes())
	if _, there := v.Node(self); there {
		n--
	}
	return n
}

// RevokedInvites returns the keys of the invites that admit nobody any more.
func RevokedInvites(s *crdt.Replica) map[stmt.Key]bool {
	out := map[stmt.Key]bool{}
	for _, i := range s.Invites() {
		if i.Ended || len(i.Stopped) > 0 {
			out[i.Invite] = true
		}
	}
	return out
}

// NodesWithoutBudgets returns the nodes of older versions. It ignores public members, who can say anything.
func NodesWithoutBudgets(v *crdt.View) (keys []stmt.Key) {
	for _, n := range v.Nodes() {
		if v.Budget(n.Key) == 0 && !slices.Contains(plan.FeaturesOf(n.Labels), plan.FeatureBudgets) {
			keys = append(keys, n.Key)
		}
	}
	return keys
}

// RaiseBudgetHint tells how a member with this budget gets twice as much.
func RaiseBudgetHint(member stmt.Key, budget uint64) string {
	return fmt.Sprintf("the holder of the root key can raise the budget: form member quota %s --max-state %dK", member, min(2*budget, rootkey.MaxBudget)>>10)
}

// SummariseKeys names at most three keys and counts the rest.
func SummariseKeys(keys []stmt.Key, show func(stmt.Key) string) string {
	words := lists.Map(keys[:min(len(keys), 3)], show)
	if n := len(keys) - len(words); n > 0 {
		words = append(words, fmt.Sprintf("%d more", n))
	}
	return strings.Join(words, ", ")
}
