package des

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// Four hosts, of which the owner names two and vouches for two, among 101 nodes that claim 4 TiB each.
// Most of those take whatever the rules give them; ten also claim every slot.
func TestStrangersGetNothingOfAnInstanceThatNamesItsHosts(t *testing.T) {
	testtier.NeedSlow(t)
	const hosts, strangers, usurpers = 4, 101, 10
	runTimes(t, 1, Config{Seed: 1, Nodes: hosts + strangers, KeepsCopies: true}, func(s *Sim) {
		huge := crdt.Resources{CPUs: 2048, Memory: 4 << 40, Disk: 1 << 46}
		for _, n := range s.nodes[hosts:] {
			n.offer = huge
		}
		s.Boot(Workload{})
		owner := s.ownerAt(0).key
		for i := 2; i < hosts; i++ {
			raw, err := crdt.SignVouch(owner, s.network, appspec.Vouch{Node: s.Key(i), Seq: 1})
			if err != nil {
				t.Fatal(err)
			}
			s.submitAsOwner(0, 0, [][]byte{raw}, "", nil)
		}
		var slots []plan.Slot
		for k := range 10 {
			spec := appspec.Spec{
				Name: fmt.Sprint("app-", k), Replicas: 2, Operators: []stmt.Key{s.Key(0), s.Key(1), stmt.KeyOf(owner)},
				Pack: PackName(k + 1),
			}
			if k%2 == 0 {
				spec.Replicas, spec.Replicate, spec.Labels = 1, appspec.ReplicateSync, map[string]string{nodelabel.Copies: nodelabel.CopiesKept}
			}
			slots = append(slots, plan.Slot{Instance: s.Ship(0, 0, spec)})
		}
		control := s.Ship(1, 0, appspec.Spec{Name: "anywhere", Replicas: 3, Pack: PackName(99)})
		run := func(d time.Duration) {
			for end := s.Now() + d; s.Now() < end; s.Run(5 * time.Second) {
				checkOnlyHostsHave(t, s, hosts, control)
			}
			if bad := s.UnservedBut(map[string]bool{control: true}); len(bad) > 0 {
				t.Fatalf("at %v: %v", s.Now(), bad)
			}
		}
		run(time.Minute)
		if !slices.ContainsFunc(s.Holders(PackName(99), func(int) bool { return true }), func(i int) bool { return i >= hosts }) {
			t.Fatal("the strangers do not even take an instance that names no hosts")
		}
		before := s.Placement()
		for i := hosts; i < hosts+usurpers; i++ {
			s.Corrupt(i)
			s.Usurp(i, slots)
		}
		run(6 * time.Minute) // longer than a rebalancing waits
		for _, slot := range slots {
			if now := s.Placement()[slot]; !slices.Equal(now, before[slot]) {
				t.Errorf("%v has moved from %v to %v", slot, before[slot], now)
			}
		}
		s.Crash(before[slots[0]][0], true)
		s.Run(time.Minute)
		checkOnlyHostsHave(t, s, hosts, control)
		if on := s.Executing(slots[0]); len(on) != 1 {
			t.Errorf("after its host's death, the replica runs on %v", on)
		}
	})
}

// checkOnlyHostsHave fails if a node from hosts on has a part of an instance other than control, or if a
// host would give it the secrets, or has made it a voter.
func checkOnlyHostsHave(t *testing.T, s *Sim, hosts int, control string) {
	t.Helper()
	for _, n := range s.nodes[hosts:] {
		for _, vm := range n.vms {
			if vm.Slot.Instance != control {
				t.Fatalf("%v has a slot", n)
			}
		}
		if len(n.copyStatus) > 0 {
			t.Fatalf("%v has a copy or a vote: %v", n, n.copyStatus)
		}
		for name := range n.packs {
			if name != PackName(99) {
				t.Fatalf("%v has or fetches the pack %s", n, name)
			}
		}
	}
	for _, host := range s.nodes[:hosts] {
		if !host.isUp {
			continue
		}
		w := host.planWorld()
		for _, spec := range w.Instances {
			standbys := w.Standbys(&spec)
			for _, n := range s.nodes[hosts:] {
				if spec.ID != control && (w.Keeps(&spec, n.key) || slices.Contains(standbys, n.key)) {
					t.Fatalf("%v would give %v the secrets of %s", host, n, spec.Name)
				}
			}
		}
	}
}
