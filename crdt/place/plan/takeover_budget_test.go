package plan_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// fleet returns n large nodes. Each serves k instances of one replica, and each instance has its
// own pack of the given size.
func fleet(n, k int, bytes int64) *plantest.Cluster {
	c := plantest.NewCluster(n)
	c.Tick, c.Bytes = time.Second, map[string]int64{}
	for _, n := range c.Nodes {
		n.Reg.Total = crdt.Resources{CPUs: 256, Memory: 256 << 30, Disk: 4 << 40}
	}
	for i := range n * k {
		pack := fmt.Sprint("p", i)
		c.Bytes[pack] = bytes
		c.Ship(fmt.Sprint("app", i), 1, pack)
	}
	c.Run(20 * time.Second)
	return c
}

// placed is which node serves each instance.
func placed(c *plantest.Cluster) map[string]int {
	out := map[string]int{}
	for id := range c.Specs {
		out[id] = c.Holder(id, 0)
	}
	return out
}

// Killing one of ten nodes moves only its replicas.
func TestDeathMovesOnlyItsReplicas(t *testing.T) {
	testtier.NeedSlow(t)
	c := fleet(10, 6, 1<<20)
	before := placed(c)
	const victim = 4
	c.Kill(victim, true)
	c.Run(2 * time.Minute)
	lost := 0
	for id, at := range placed(c) {
		switch {
		case before[id] == 0 || at == 0:
			t.Errorf("no node serves %s, before or after the death", id)
		case before[id] == victim:
			lost++
		case at != before[id]:
			t.Errorf("%s moved from n%d to n%d when n%d died", id, before[id], at, victim)
		}
	}
	if lost == 0 {
		t.Fatal("the killed node served no replica: the test proves nothing")
	}
	t.Logf("%d of %d replicas moved", lost, len(before))
}

// Stopping and starting a node within the takeover delay moves nothing and reboots no VM.
func TestRestartMovesNothing(t *testing.T) {
	testtier.NeedSlow(t)
	c := fleet(10, 6, 1<<20)
	before, log := placed(c), c.Log.Len()
	c.Kill(4, false)
	c.Run(plantest.Detect + plan.DefaultTakeoverDelay - 2*time.Second)
	c.Start(4)
	c.Run(2 * time.Minute)
	for id, at := range placed(c) {
		if at != before[id] {
			t.Errorf("%s moved from n%d to n%d", id, before[id], at)
		}
	}
	for id, vm := range c.Node(4).Vms {
		if vm.Boots != 1 {
			t.Errorf("%s booted %d times", id, vm.Boots)
		}
	}
	if t.Failed() {
		t.Log(c.Log.String()[log:])
	}
}

// A switch takes a third of the fleet away for some minutes. Every node stays
// within its budget in every minute, of slots and of bytes; when the switch is
// back every replica is served once.
func TestSwitchRebootStaysWithinTheBudget(t *testing.T) {
	testtier.NeedSlow(t)
	for name, bytes := range map[string]int64{"small packs": 1 << 20, "large packs": 400 << 20} {
		t.Run(name, func(t *testing.T) {
			c := fleet(6, 40, bytes)
			c.Hysteresis = -1 // that is another budget
			before := placed(c)
			for id := 1; id <= 2; id++ {
				c.Kill(id, false)
			}
			taken := map[int][]int{} // by node, the replicas it holds at each second
			most, bytesMost := 0, int64(0)
			for range 180 {
				c.Run(time.Second)
				for _, n := range c.Nodes[2:] {
					taken[n.ID] = append(taken[n.ID], len(n.Claims))
					if k := len(taken[n.ID]); k > 60 {
						most = max(most, len(n.Claims)-taken[n.ID][k-61])
					}
					var spent int64
					for _, r := range n.Timers.Repairs {
						spent += r.Bytes
					}
					bytesMost = max(bytesMost, spent)
				}
			}
			if most == 0 || most > plan.TakeoverBudget {
				t.Errorf("the most takeovers by one node in a minute was %d, want 1 to %d", most, plan.TakeoverBudget)
			}
			// A pack turns out larger than guessed only after its fetch has started.
			if over := plan.MaxGuesses * max(0, bytes-plan.GuessedPackBytes); bytesMost > plan.RepairBytes+over {
				t.Errorf("a node began to fetch %d MiB in a minute, the budget is %d", bytesMost>>20, int64(plan.RepairBytes>>20))
			}
			moved := 0
			for id, at := range placed(c) {
				if at != before[id] && at != 0 {
					moved++
				}
				if before[id] > 2 && at != before[id] {
					t.Errorf("%s moved from n%d, which never went down, to n%d", id, before[id], at)
				}
			}
			t.Logf("%d of %d replicas moved in 3 minutes; at most %d slots and %d MiB per node and minute", moved, len(before), most, bytesMost>>20)
			for id := 1; id <= 2; id++ {
				c.Start(id)
			}
			c.Run(30 * time.Second)
			for _, bad := range append(c.Bad, c.Settled()...) {
				t.Error(bad)
			}
		})
	}
}

// A pack that is present costs nothing, a known size is charged, and an unknown size is guessed
// until it is known. One pack a minute may always start.
func TestRepairBytes(t *testing.T) {
	now := 10 * time.Minute
	for _, tc := range []struct {
		name  string
		size  int64
		packs plan.PackState
		want  int // of 10 slots, at once
	}{
		{"small", 1 << 20, plan.Absent, 10},
		{"half of the budget", plan.RepairBytes / 2, plan.Absent, 2},
		{"more than the budget", 3 * plan.RepairBytes, plan.Absent, 1},
		{"not known", 0, plan.Absent, plan.MaxGuesses},
		{"here", 3 * plan.RepairBytes, plan.Complete, 10},
		{"already being fetched", 3 * plan.RepairBytes, plan.Fetching, 10},
	} {
		w, _ := plantest.World3()
		w.Nodes[0].Total = crdt.Resources{CPUs: 100, Memory: 1 << 40, Disk: 1 << 40}
		w.Nodes = w.Nodes[:2]
		w.Dead[stmt.Key{2}] = now - 5*time.Minute
		proto := w.Instances[0]
		w.Instances = nil
		in := plan.Input{Now: now - 5*time.Minute, Self: stmt.Key{1}, Packs: map[string]plan.PackStatus{}}
		for i := range 10 {
			s := proto
			s.ID, s.Replicas, s.Pack = fmt.Sprint("i", i), 1, fmt.Sprint("p", i)
			w.Instances = append(w.Instances, s)
			c := plantest.ClaimOf(2, 0, crdt.ClaimRunning, true)
			c.Instance = s.ID
			w.Claims[s.ID] = []crdt.Claim{c}
			in.Packs[s.Pack] = plan.PackStatus{State: tc.packs, Bytes: tc.size}
		}
		in.World = w
		in.Timers = plan.Plan(in).Timers
		in.Timers.Repairs = nil // it fetched its spare copies long ago
		in.Now = now
		out := plan.Plan(in)
		if len(out.Claims) != tc.want {
			t.Errorf("%s: %d takeovers at once, want %d", tc.name, len(out.Claims), tc.want)
		}
		due := now + time.Minute
		if tc.size == 0 {
			due = now + plan.GuessWindow
		}
		if tc.want < 10 && out.Wake != due {
			t.Errorf("%s: wakes %v later, want %v", tc.name, out.Wake-now, due-now)
		}
	}
	// The real size replaces the guess.
	in := plan.Input{Now: now, Packs: map[string]plan.PackStatus{"p": {State: plan.Fetching, Bytes: 7}}}
	in.Timers.Repairs = []plan.Repair{{At: now - time.Second, Pack: "p", Bytes: plan.GuessedPackBytes, Guess: true}, {At: now - time.Minute, Slot: true}}
	if got := plan.Plan(in).Timers.Repairs; len(got) != 1 || got[0].Bytes != 7 || got[0].Guess {
		t.Errorf("repairs: %+v", got)
	}
}
