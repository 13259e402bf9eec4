package sites

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
)

func TestADomainHasThePortOfTheReleaseThatServes(t *testing.T) {
	s := crdt.Spec{Pack: "new", Expose: []string{"3000/tcp"}, Fallback: crdt.Fallback{Pack: "old", Expose: []string{"8080/tcp"}}}
	for ready, want := range map[string]string{"old": "8080/tcp", "new": "3000/tcp"} {
		if got := findServedPorts(s, []api.Replica{{Pack: ready, Ready: true}, {Pack: "new"}}); got[0] != want {
			t.Errorf("while the %s pack is ready: got %q, want %q", ready, got, want)
		}
	}
}
