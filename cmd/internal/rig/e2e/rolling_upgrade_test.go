//go:build e2e

package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// A swarm of bac285a6 is upgraded node by node. It loses nothing, and no protection ends. Until the last node has its
// upgrade, everything works but a new release.
func TestE2ERollingUpgrade(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	s := emptyReleasedSwarm(t)
	s.useLastRelease()
	released, row := s.bin, "latest"
	oldForm, newForm, last := s.owner(released, 0), s.owner(s.today, 0), s.nodes[2]
	oldForm.with("tulip").must("ship", s.packs["first"], "--name", "app", "--env", "COLOUR=red", "--secret-env", "TOKEN", "--wait")
	upgrade := func(node int) {
		s.nodes[node].terminate()
		s.bin = s.today
		s.nodes[node].run()
		for _, bin := range []string{s.today, released} {
			s.checkInstances(s.owner(bin, node), row)
			s.checkLaterFormats(s.owner(bin, node))
		}
		row += "+"
		newForm.writeRow("db", row)
	}
	s.step("new form, released nodes", func(*testing.T) {
		s.checkInstances(newForm, row)
		s.checkLaterFormats(newForm)
		s.tryVerbsWithoutRelease(newForm, "one")
		s.wantReleasesRefused(newForm, "n1", "n2", "n3")
	})
	s.step("upgrade the first node", func(*testing.T) { upgrade(0) })
	s.step("new form, through a new node", func(*testing.T) {
		s.tryVerbsWithoutRelease(newForm, "two")
		s.wantReleasesRefused(newForm, "n2", "n3")
	})
	s.step("upgrade the second node", func(*testing.T) { upgrade(1) })
	s.step("new form, through the released node", func(*testing.T) {
		s.tryVerbsWithoutRelease(s.owner(s.today, 2), "three")
		s.wantReleasesRefused(s.owner(s.today, 2), "n3")
	})
	s.step("the released node holds up nothing while it is dead, and then claims no new release", func(*testing.T) {
		last.terminate()
		s.eventually(releasedPatience, "a release beside the dead node", func() error {
			return newForm.try("ship", s.packs["first"], "--name", "new", "--replicate", "off", "--on", "any", "--wait")
		})
		s.bin = released
		last.run()
		newForm.must("update", "new", "--on", s.nodes[0].peer+","+s.nodes[1].peer+","+last.peer)
		s.eventually(releasedPatience, "the released node to rule itself out", func() error {
			if why, _, _ := s.owner(released, 2).run("explain", "new"); !strings.Contains(why, "label "+place.ProtocolLabel) {
				return fmt.Errorf("form explain: %s", why)
			}
			return nil
		})
	})
	s.step("upgrade the third node", func(*testing.T) { upgrade(2) })
	s.step("a new release keeps the data, and the released one returns", func(t *testing.T) {
		newForm.awaitStandbys("app")
		newForm.writeRow("app", "saved")
		newForm.with("daisy").must("ship", s.packs["second"], "--name", "app", "--env", "COLOUR=blue", "--secret-env", "TOKEN", "--wait")
		newForm.wantRow("app", "volumes", "saved")
		if needs := place.ProtocolIn(newForm.instance("app").Spec.Labels); needs != nodelabel.Protocol {
			t.Errorf("the release needs protocol %d", needs)
		}
		newForm.must("rollback", "app", "--wait")
		newForm.wantFirstRelease("app")
	})
	s.step("the data of the release returns", func(*testing.T) {
		newForm.must("restore", "--deleted", "gone", "--name", "back")
		newForm.wantFirstRelease("back")
		s.checkLaterWaysBack(newForm)
		s.checkWaysBack(newForm)
	})
}

// tryVerbsWithoutRelease takes the instance app through the commands that work during an upgrade.
func (s *releasedSwarm) tryVerbsWithoutRelease(u user, row string) {
	u.awaitStandbys("app")
	u.writeRow("app", row)
	u.must("ship", s.packs["first"], "--name", "app", "--wait") // it changes nothing
	u.must("checkpoint", "create", "app", row)
	u.must("backups", "create", "app", "-o", s.file(row+".backup"))
	u.must("backups", "now", "blog-db")
	for _, command := range []string{"checkpoint restore app " + row + " --yes", "restore " + s.file(row+".backup") + " --yes"} {
		u.writeRow("app", "damaged")
		u.must(strings.Fields(command)...)
		u.wantGuest("app", row, "tulip")
	}
	for _, command := range []string{"stop app --wait", "start app --wait", "restart app --wait"} {
		u.must(strings.Fields(command)...)
	}
	u.awaitStandbys("app")
	holder := s.memberOf(u.instance("app").Replicas[0].Node.String())
	operator := s.as(holder)
	operator.form = u.form
	operator.must("node", "drain", "--no-wait")
	s.eventually(releasedPatience, "app to leave the drained node", func() error {
		if ready := readyReplicas(u.instance("app"), holder); len(ready) != 1 {
			return fmt.Errorf("%+v", ready)
		}
		return nil
	})
	operator.must("node", "undrain")
	u.awaitStandbys("app")
	u.wantGuest("app", row, "tulip")
	if labels := u.instance("app").Spec.Labels; place.ProtocolIn(labels) != 0 {
		s.t.Errorf("the released nodes can no longer run app: %v", labels)
	}
}

// wantReleasesRefused also wants the refusals and form doctor to name exactly these nodes.
func (s *releasedSwarm) wantReleasesRefused(u user, older ...string) {
	wantNames := func(command, said string) {
		for _, name := range []string{"n1", "n2", "n3"} {
			if strings.Contains(said, name+" (version bac285a6)") != slices.Contains(older, name) || !strings.Contains(said, "form node upgrade") {
				s.t.Errorf("form %s should name %v, and their upgrade:\n%s", command, older, said)
			}
		}
	}
	before := u.instance("app").Generation
	for _, command := range []string{"ship " + s.packs["second"] + " --name app", "ship " + s.packs["second"] + " --name other", "update app --env A=1"} {
		_, talk, code := u.run(strings.Fields(command)...)
		if code != api.ExitFailed || !strings.Contains(talk, "nothing was changed") || u.instance("app").Generation != before {
			s.t.Errorf("form %s: exit %d\n%s", command, code, talk)
		}
		wantNames(command, talk)
	}
	out, _, _ := u.run("doctor")
	wantNames("doctor", out)
}
