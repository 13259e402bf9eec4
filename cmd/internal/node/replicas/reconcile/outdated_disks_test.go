package reconcile

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/store/rootnode"
)

func TestTakeoverDoesNotReuseAnOutdatedDisk(t *testing.T) {
	t.Parallel()
	h, l := newHub(), newLibrary()
	first := newMachine(t, h, l, 1)
	o := ship(t, first, l.add("one", rootnode.RunConfig{}), 1)
	o.waitReady(first, 1)
	vm := appspec.VMID(o.id, 0)
	disk := filepath.Join(first.dir, "vms", vm, "disk.raw")
	f, err := os.OpenFile(disk, os.O_WRONLY, 0)
	must(t, err)
	_, err = f.WriteString("precious")
	must(t, errors.Join(err, f.Close()))
	runsWith := func(want, what string) {
		t.Helper()
		within(t, time.Minute, what, func() error {
			if list := first.vms.List(); len(list) != 1 || !list[0].Ready || !list[0].HasData {
				return fmt.Errorf("%+v", list)
			}
			f, err := os.Open(disk)
			if err != nil {
				return err
			}
			got, err := io.ReadAll(io.LimitReader(f, 8))
			if strings.Trim(string(got), "\x00") != want {
				err = fmt.Errorf("the disk has %q", got)
			}
			return errors.Join(err, f.Close())
		})
	}
	setAside := func(prefix string) (name string) {
		t.Helper()
		within(t, time.Minute, "the disk is set aside", func() error {
			aside := first.vms.AsideDisks()
			if len(aside) != 1 || !strings.HasPrefix(aside[0].Incarnation, prefix) || len(first.vms.List()) > 0 {
				return fmt.Errorf("%+v", aside)
			}
			name = aside[0].Incarnation
			return nil
		})
		return name
	}
	runsWith("precious", "the first start")
	o.set(first, func(s *appspec.Spec) { s.Replicas = 0 })
	setAside("")
	o.set(first, func(s *appspec.Spec) { s.Replicas = 1 })
	runsWith("precious", "the replica, which nobody has run meanwhile, gets its disk")

	other := newMachine(t, h, l, 2)
	o.set(first, func(s *appspec.Spec) { s.Operators = []stmt.Key{other.key} })
	name := setAside("old-")
	other.kill()
	o.set(first, func(s *appspec.Spec) { s.Operators = nil })
	runsWith("", "the takeover starts with an empty disk")
	o.set(first, func(s *appspec.Spec) { s.NameDisk(name) })
	runsWith("precious", "the owner gets the outdated disk")
}

func TestWhichClaimsOutdateADisk(t *testing.T) {
	self, other := stmt.Key{1}, stmt.Key{2}
	s := &appspec.Spec{Pack: "p", Replicas: 1}
	s.NameDisk("now")
	disk := vmhost.AsideDisk{Incarnation: "now", Since: time.Unix(100, 0)}
	ran := func(at int64, phase crdt.ClaimPhase) crdt.Claim {
		return crdt.Claim{Node: other, Pack: "p", Phase: phase, Ready: phase == crdt.ClaimRunning, StartedAt: at, ReadyAt: at}
	}
	for _, c := range []struct {
		what          string
		claim         crdt.Claim
		current, want bool
	}{
		{"the replica was handed over", ran(90, crdt.ClaimRunning), true, true},
		{"it ran elsewhere while this node was off", ran(200, crdt.ClaimRunning), false, true},
		{"it is stopped elsewhere", crdt.Claim{Node: other, Pack: "p", Phase: crdt.ClaimStopped, StartedAt: 90}, true, true},
		{"a dead node ran it before this one", ran(50, crdt.ClaimRunning), false, false},
		{"the node that ran it before is still shutting down", ran(50, crdt.ClaimDraining), true, false},
		{"another node failed to start it", crdt.Claim{Node: other, Pack: "p", Phase: crdt.ClaimFailed, StartedAt: 200}, true, false},
		{"this node's own claim", crdt.Claim{Node: self, Pack: "p", Ready: true, ReadyAt: 200}, true, false},
	} {
		if got := outdatesDisk(c.claim, c.current, self, s, disk); got != c.want {
			t.Errorf("%s: outdated is %v", c.what, got)
		}
	}
	if disk.Incarnation = "of-an-earlier-release"; outdatesDisk(ran(200, crdt.ClaimRunning), true, self, s, disk) {
		t.Error("the disk for a rollback is outdated")
	}
}
