package place

import (
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
)

func TestNodeRunsSpecsUpToItsProtocolNumber(t *testing.T) {
	labels := func(number string) map[string]string {
		if number == "" {
			return nil
		}
		return map[string]string{ProtocolLabel: number}
	}
	for _, c := range []struct {
		spec, node string
		runs       bool
	}{{"", "", true}, {"", "2", true}, {"2", "2", true}, {"2", "10", true}, {"2", "", false}, {"3", "2", false}, {"2", "-1", false}, {"2", "new", false}} {
		node := Candidate{Alive: true, Labels: labels(c.node), Total: crdt.Resources{CPUs: 4, Memory: 8 << 30, Disk: 100 << 30}}
		if runs, why := Eligible(appspec.Spec{Labels: labels(c.spec)}, node); runs != c.runs {
			t.Errorf("spec %q, node %q: runs %v (%s)", c.spec, c.node, runs, why)
		}
	}
}
