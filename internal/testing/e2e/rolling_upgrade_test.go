//go:build e2e

package e2e

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/owner/edit"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// A swarm of 0381f0be is upgraded node by node, and loses nothing. Both versions of form work at each stage.
func TestE2ERollingUpgrade(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	s := startReleasedSwarm(t)
	released, row := s.bin, "latest"
	oldForm, newForm := s.owner(released, 0), s.owner(s.today, 0)
	upgrade := func(node int) {
		s.nodes[node].terminate()
		s.bin = s.today
		s.nodes[node].run()
		s.checkInstances(s.owner(s.today, node), row)
		s.checkInstances(s.owner(released, node), row)
		row += "+"
		newForm.writeRow("db", row)
	}
	s.step("the released form deletes an instance, and fails another release", func(*testing.T) {
		s.shipFirst(oldForm, "undone", s.nodes[2])
		s.shipBroken(oldForm, "undone")
		oldForm.must("ship", s.packs["first"], "--name", "gone", "--wait")
		oldForm.writeRow("gone", "kept")
		oldForm.must("rm", "--yes", "gone")
	})
	s.step("new form, released nodes", func(*testing.T) {
		s.checkInstances(newForm, row)
		s.tryVerbs(newForm, "a", s.nodes[0])
		s.tryRecords(newForm, "early", s.nodes[0])
	})
	s.step("upgrade the first node", func(*testing.T) { upgrade(0) })
	s.step("new form, through a new node to a released one", func(*testing.T) {
		s.tryVerbs(newForm, "b", s.nodes[1])
		s.tryRecords(newForm, "mixed", s.nodes[1])
	})
	s.step("upgrade the second node", func(*testing.T) { upgrade(1) })
	s.step("new form, through a released node to a new one", func(*testing.T) {
		s.tryVerbs(s.owner(s.today, 2), "c", s.nodes[1])
		s.tryRecords(s.owner(s.today, 2), "late", s.nodes[1])
	})
	s.step("upgrade the third node", func(*testing.T) { upgrade(2) })
	s.step("released form, new nodes", func(*testing.T) { s.tryVerbs(oldForm, "d", s.nodes[2]) })
	s.step("the releases from before and during the upgrade return", func(*testing.T) {
		otherLaptop := s.owner(s.today, 2)
		otherLaptop.extra = append(otherLaptop.extra, "HOME="+s.t.TempDir())
		otherLaptop.awaitReleases("mixed", 2) // that node was not upgraded when they were signed
		if _, talk, code := otherLaptop.run("rollback", "undone"); code == 0 || !strings.Contains(talk, "machine that shipped") {
			s.t.Errorf("a rollback without the secret that the released form kept on its laptop: exit %d\n%s", code, talk)
		}
		for name, u := range map[string]user{"undone": newForm, "early": newForm, "late": newForm, "mixed": otherLaptop} {
			u.awaitStandbys(name)
			u.must("rollback", name, "--wait")
			u.wantFirstRelease(name)
			otherLaptop.wantOutput("secret get "+name+" TOKEN", "tulip")
		}
		oldForm.must("manage", "update", "mixed", "--env", "COLOUR=typo", "--wait")
		otherLaptop.must("rollback", "mixed", "--wait")
		otherLaptop.wantFirstRelease("mixed")
	})
	s.step("the data of the release returns", func(*testing.T) {
		s.checkWaysBack(newForm)
		s.checkInstances(oldForm, "two")
		newForm.must("manage", "backups", "now", "db")
		oldForm.must("manage", "backups", "verify", "db")
		newForm.must("restore", "--deleted", "gone")
		newForm.wantRow("gone", "volumes", "kept")
	})
}

// shipFirst creates an instance on the node holder.
func (s *releasedSwarm) shipFirst(u user, name string, holder *member) {
	u.with("tulip").must("ship", s.packs["first"], "--name", name, "--env", "COLOUR=red", "--secret-env", "TOKEN", "--wait")
	u.awaitStandbys(name)
	if u.instance(name).Replicas[0].Node.String() != holder.peer {
		u.must("manage", "move", name, "--to", holder.peer, "--wait")
	}
	u.writeRow(name, "saved")
}

func (u user) wantFirstRelease(name string) {
	u.f.t.Helper()
	u.wantRow(name, "volumes", "saved")
	u.wantToken(name, "tulip")
	u.wantColour(name, "red")
}

// tryVerbs takes a new instance through the commands that both versions of form have.
func (s *releasedSwarm) tryVerbs(u user, name string, holder *member) {
	s.shipFirst(u, name, holder)
	u.must("checkpoint", "create", name, "saved")
	u.with("rose").must("secret", "set", name, "TOKEN", "--env", "--wait")
	u.writeRow(name, "first")

	u.must("ship", s.packs["second"], "--name", name, "--wait")
	u.wantRow(name, "volumes", "first")
	u.writeRow(name, "second")
	u.must("manage", "rollback", name, "--volumes", "--wait")
	u.wantGuest(name, "first", "rose")

	s.shipBroken(u, name)
	u.must("checkpoint", "restore", name, "saved", "--yes")
	u.wantGuest(name, "saved", "rose")
	u.wantColour(name, "red")

	u.must("rm", "--yes", name)
	u.with("rose").must("restore", "--deleted", name, "--secret-env", "TOKEN")
	u.wantRow(name, "volumes", "saved")
	u.must("rm", "--yes", name)
}

// tryRecords takes a new instance through the commands that need records. It leaves a second release running.
func (s *releasedSwarm) tryRecords(u user, name string, holder *member) {
	shipSecond := func() {
		u.with("daisy").must("ship", s.packs["second"], "--name", name, "--env", "COLOUR=blue", "--secret-env", "TOKEN", "--wait")
		u.wantToken(name, "daisy")
		u.awaitReleases(name, 2)
	}
	s.shipFirst(u, name, holder)
	shipSecond()
	u.writeRow(name, "second")
	u.must("rollback", name, "--volumes", "--wait")
	u.wantFirstRelease(name)
	u.wantRow(name, "root", "saved")

	u.must("rm", "--yes", name)
	u.must("restore", "--deleted", name)
	u.wantFirstRelease(name)
	shipSecond()
	u.awaitStandbys(name)
}

func (u user) awaitReleases(name string, want int) {
	u.f.t.Helper()
	u.f.eventually(releasedPatience, "the releases of "+name, func() error {
		var list []edit.ReleaseRecord
		must(u.f.t, json.Unmarshal([]byte(u.must("releases", name, "--json")), &list))
		if len(list) != want {
			return fmt.Errorf("want %d, got %+v", want, list)
		}
		return nil
	})
}
