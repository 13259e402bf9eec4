package proc

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// nodeSpecificKeys are the parts of an answer that depend on the answering node's probes and
// timing.
var nodeSpecificKeys = []string{"live", "self", "status", "reason", "omitted", "equivocations"}

// commonPart encodes an entry of a list without nodeSpecificKeys.
func commonPart(one map[string]any) (string, error) {
	for _, k := range nodeSpecificKeys {
		delete(one, k)
	}
	if reps, ok := one["replicas"].([]any); ok {
		for _, rep := range reps {
			if m, ok := rep.(map[string]any); ok {
				delete(m, "live")
			}
		}
	}
	raw, err := json.Marshal(one) // keys are sorted
	return string(raw), err
}

func describeDifference(a, b map[string]string) string {
	both := map[string]string{}
	maps.Copy(both, a)
	maps.Copy(both, b)
	names := lists.Filter(slices.Sorted(maps.Keys(both)), func(name string) bool { return a[name] != b[name] })
	if len(names) == 0 {
		return ""
	}
	return fmt.Sprintf("%d of %d entries, for example %s: %s versus %s", len(names), max(len(a), len(b)), names[0], a[names[0]], b[names[0]])
}

// compareWithSigned describes how a listing differs from an owner's statements. It returns "" if
// they match.
func compareWithSigned(listed []instance, of stmt.Key, specs []appspec.Spec) string {
	var a, b []string
	for _, i := range listed {
		if i.Owner == of {
			a = append(a, fmt.Sprintf("%s %s ×%d, restart %d, pack %s", i.ID, i.Name, i.Desired.Replicas, i.Spec.Restart, i.Pack))
		}
	}
	for _, s := range specs {
		b = append(b, fmt.Sprintf("%s %s ×%d, restart %d, pack %s", s.ID, s.Name, s.Replicas, s.Restart, s.Pack))
	}
	slices.Sort(a)
	slices.Sort(b)
	if slices.Equal(a, b) {
		return ""
	}
	return fmt.Sprintf("listed:\n\t%s\nsigned:\n\t%s", strings.Join(a, "\n\t"), strings.Join(b, "\n\t"))
}
