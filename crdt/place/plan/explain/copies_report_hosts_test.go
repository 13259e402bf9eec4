package explain_test

import (
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
)

func withdrawnFor(s *appspec.Spec, n *crdt.Node) []appspec.Vouches {
	return []appspec.Vouches{{By: s.Owner, List: []appspec.Vouch{{Node: n.Key, Withdrawn: true}}}}
}

func TestStatusNamesTheWithdrawnVouchOfAHolder(t *testing.T) {
	const pending = "PENDING awaits-copy: 0 of 1 replicas ready: replica 0 "
	c := plantest.NewCopySwarm(t, 3)
	c.Start(2, 3)
	c.Spec.Operators, c.Spec.Vouches = append(c.Keys(2, 3), c.Spec.Owner), withdrawnFor(&c.Spec, c.Node(1))
	c.Step(c.Key(1), c.Hosts[1])
	c.ExpectDecision("n1 stopped db: this node may not run it any more, because its vouch was withdrawn")
	c.ExpectStatus(pending + "waits for n2 to take over from n1 with its data; n1 has lost its vouch")

	c.Edit(2, func(s *plan.CopyStatus) { s.Waits = "another node runs it with its data" })
	c.Step(c.Key(2), c.Hosts[2])
	c.ExpectStatus(pending + "waits for n1, which has lost its vouch and is still stopping the replica")

	c.Edit(2, func(s *plan.CopyStatus) { s.Waits = "waits for the voters on its data" })
	c.Pass(0)
	c.ExpectStatus(pending + "waits on n2, which reports: waits for the voters on its data; n1 has lost its vouch")
}

func TestStatusNamesTheWithdrawnVouchOfTheOnlyHost(t *testing.T) {
	c := plantest.NewCluster(2)
	c.Ship("web", 1, "p")
	c.Change("web", "loses n1", func(s *appspec.Spec) {
		s.Operators, s.Vouches = append(s.Operators, s.Owner), withdrawnFor(s, &c.Node(1).Reg)
	})
	c.Run(time.Minute)
	spec := c.Specs["web"]
	w := c.World(c.Node(2))
	if _, reason := explain.Status(w, &spec); !strings.HasSuffix(reason, " has lost its vouch") {
		t.Errorf("the owner reads: %s", reason)
	}
	w.Claims["web"] = []crdt.Claim{{Node: c.Node(1).Key, Instance: "web", Phase: crdt.ClaimStopped}} // only n1 itself sees that
	if word, reason := explain.Status(w, &spec); word != explain.Failure || !strings.HasSuffix(reason, " has lost its vouch") {
		t.Errorf("through that host, the owner reads: %s, %s", word, reason)
	}
}

func TestNoNodeTakesOverFromItself(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Start(2, 3)
	c.Kill(1)
	c.Record(plantest.Db0, 2, 2, 3)
	c.Edit(2, func(s *plan.CopyStatus) { s.Holds = false })
	c.Pass(0)
	c.ExpectStatus("PENDING awaits-copy: 0 of 1 replicas ready: replica 0 waits for n2 to start it with its data")
}
