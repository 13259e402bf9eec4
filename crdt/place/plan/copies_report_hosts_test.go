package plan

import (
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
)

func withdrawnFor(s *appspec.Spec, n *crdt.Node) []appspec.Vouches {
	return []appspec.Vouches{{By: s.Owner, List: []appspec.Vouch{{Node: n.Key, Withdrawn: true}}}}
}

func TestStatusNamesTheWithdrawnVouchOfAHolder(t *testing.T) {
	const pending = "PENDING awaits-copy: 0 of 1 replicas ready: replica 0 "
	c := newCopySwarm(t, 3)
	c.start(2, 3)
	c.spec.Operators, c.spec.Vouches = append(c.keys(2, 3), c.spec.Owner), withdrawnFor(&c.spec, c.node(1))
	c.step(c.key(1), c.hosts[1])
	c.expectDecision("n1 stopped db: this node may not run it any more, because its vouch was withdrawn")
	c.expectStatus(pending + "waits for n2 to take over from n1 with its data; n1 has lost its vouch")

	c.edit(2, func(s *CopyStatus) { s.Waits = "another node runs it with its data" })
	c.step(c.key(2), c.hosts[2])
	c.expectStatus(pending + "waits for n1, which has lost its vouch and is still stopping the replica")

	c.edit(2, func(s *CopyStatus) { s.Waits = "waits for the voters on its data" })
	c.pass(0)
	c.expectStatus(pending + "waits on n2, which reports: waits for the voters on its data; n1 has lost its vouch")
}

func TestStatusNamesTheWithdrawnVouchOfTheOnlyHost(t *testing.T) {
	c := newCluster(2)
	c.ship("web", 1, "p")
	c.change("web", "loses n1", func(s *appspec.Spec) {
		s.Operators, s.Vouches = append(s.Operators, s.Owner), withdrawnFor(s, &c.node(1).reg)
	})
	c.run(time.Minute)
	spec := c.specs["web"]
	w := c.world(c.node(2))
	if _, reason := Status(w, &spec); !strings.HasSuffix(reason, " has lost its vouch") {
		t.Errorf("the owner reads: %s", reason)
	}
	w.Claims["web"] = []crdt.Claim{{Node: c.node(1).key, Instance: "web", Phase: crdt.ClaimStopped}} // only n1 itself sees that
	if word, reason := Status(w, &spec); word != Failure || !strings.HasSuffix(reason, " has lost its vouch") {
		t.Errorf("through that host, the owner reads: %s, %s", word, reason)
	}
}

func TestNoNodeTakesOverFromItself(t *testing.T) {
	c := newCopySwarm(t, 3)
	c.start(2, 3)
	c.kill(1)
	c.record(db0, 2, 2, 3)
	c.edit(2, func(s *CopyStatus) { s.Holds = false })
	c.pass(0)
	c.expectStatus("PENDING awaits-copy: 0 of 1 replicas ready: replica 0 waits for n2 to start it with its data")
}
