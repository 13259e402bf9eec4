package reconcile

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store/rootnode"
)

// A host loses power and boots again. No node reports its replica as serving until it does,
// although all nodes still have the old claims.
func TestReplicaIsNotReportedRunningAfterPowerCut(t *testing.T) {
	for name, reboots := range map[string]bool{"the host boots again": true, "formd restarts after its VMs have exited": false} {
		t.Run(name, func(t *testing.T) {
			h, l := newHub(), newLibrary()
			host, other := newMachine(t, h, l, 1), newMachine(t, h, l, 2)
			web := ship(t, other, l.add("one", rootnode.RunConfig{}), 1)
			web.set(other, func(s *appspec.Spec) { s.Operators = []stmt.Key{host.key} })
			web.waitReady(other, 1)
			host.kill()
			within(t, 20*time.Second, "the other node sees the host as dead", func() error {
				if _, dead := other.prober.Dead()[host.key]; !dead {
					return errors.New("it takes the host for alive")
				}
				return nil
			})
			if reboots {
				must(t, os.Remove(filepath.Join(host.dir, runFile)))
			}
			host.start()
			serves := func() bool { vms := host.vms.List(); return len(vms) == 1 && vms[0].Ready }
			said := map[string]bool{}
			within(t, 30*time.Second, "both nodes report the replica as serving", func() error {
				waits := 0
				for _, m := range []*machine{host, other} {
					v := m.state.View()
					s, _ := v.Instance(web.id)
					word, reason := explain.Status(m.rec.WorldOf(v), &s)
					if word != explain.Success {
						waits++
					} else if !serves() {
						t.Fatalf("node %d reports %s %s, but no replica is serving", m.n, word, reason)
					}
					said[fmt.Sprintf("machine %d: %s: %s", m.n, word, reason)] = true
				}
				if waits > 0 {
					return errors.New("not yet")
				}
				return nil
			})
			for text := range said {
				t.Log(text)
			}
		})
	}
}
