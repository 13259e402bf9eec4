package place

import (
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
)

func TestAPackRunsOnlyOnItsArchitecture(t *testing.T) {
	labels := func(arch string) map[string]string {
		if arch == "" {
			return nil
		}
		return map[string]string{ArchLabel: arch}
	}
	for _, c := range []struct{ pack, node, reason string }{
		{"", "", ""},
		{"", "amd64", ""},
		{"arm64", "arm64", ""},
		{"", "arm64", "its processor is arm64, and the pack is for amd64"},
		{"arm64", "amd64", "its processor is amd64, and the pack is for arm64"},
		{"arm64", "", "its processor is amd64, and the pack is for arm64"},
	} {
		node := Candidate{Alive: true, Labels: labels(c.node), Total: crdt.Resources{CPUs: 1, Memory: 1 << 30, Disk: 1 << 40}}
		if ok, reason := Eligible(appspec.Spec{Labels: labels(c.pack)}, node); reason != c.reason || ok != (reason == "") {
			t.Errorf("pack %q on node %q: %v, %q; want %q", c.pack, c.node, ok, reason, c.reason)
		}
	}
}
