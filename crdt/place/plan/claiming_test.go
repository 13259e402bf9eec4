package plan_test

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

// Status and Plan agree: no node claims an instance that no node may run.
func TestNobodyClaimsWhatMayNotRun(t *testing.T) {
	for name, change := range map[string]func(w *world.World, s *appspec.Spec){
		"operators": func(w *world.World, _ *appspec.Spec) { w.MayRun = func(*appspec.Spec, stmt.Key) bool { return false } },
		"accept": func(w *world.World, _ *appspec.Spec) {
			w.Nodes[0].Labels = map[string]string{nodelabel.Accept: "keys:"}
		},
		"memory":   func(_ *world.World, s *appspec.Spec) { s.MemoryBytes = 3 << 30 },
		"cpus":     func(_ *world.World, s *appspec.Spec) { s.VCPU = 3 },
		"region":   func(_ *world.World, s *appspec.Spec) { s.Region = "mars" },
		"gpu":      func(_ *world.World, s *appspec.Spec) { s.GPU = "H100" },
		"draining": func(w *world.World, _ *appspec.Spec) { w.Nodes[0].Draining = true },
		"stopped":  func(_ *world.World, s *appspec.Spec) { s.Phase = appspec.PhaseStopped },
		"fence":    func(_ *world.World, s *appspec.Spec) { s.Partition = "fence" },
		"critical": func(_ *world.World, s *appspec.Spec) { s.Critical = []string{"x"} },
		"no size":  func(w *world.World, s *appspec.Spec) { s.MemoryBytes, w.Nodes[0].Total.Memory = 0, 500<<20 },
		"negative": func(_ *world.World, s *appspec.Spec) { s.VCPU = -1 << 40 },
	} {
		w, s := plantest.World3()
		w.Nodes = w.Nodes[:1]
		change(&w, s)
		out := plan.Plan(plan.Input{Now: 100 * time.Second, Self: stmt.Key{1}, World: w})
		if len(out.Claims) != 0 || len(out.VMs) != 0 {
			t.Errorf("%s: claims %+v", name, out.Claims)
		}
	}
	w, _ := plantest.World3()
	out := plan.Plan(plan.Input{Now: 100 * time.Second, Self: stmt.Key{1}, World: w, Accepts: func(stmt.Key) bool { return false }})
	if len(out.Claims) != 0 {
		t.Errorf("consent: claims %+v", out.Claims)
	}
}

// A node admits only what fits beside what it runs already.
func TestAdmissionCountsOwnClaims(t *testing.T) {
	w, _ := plantest.World3()
	w.Nodes = w.Nodes[:1]
	w.Nodes[0].Total.Memory = 2500 << 20
	for _, id := range []string{"xa", "xb", "xc"} {
		s := w.Instances[0]
		s.ID, s.Replicas = id, 1
		w.Instances = append(w.Instances, s)
	}
	out := plan.Plan(plan.Input{Now: 100 * time.Second, Self: stmt.Key{1}, World: w})
	if len(out.Claims) != 2 {
		t.Errorf("a node with 2.5 GiB made %d claims of 1 GiB, want 2", len(out.Claims))
	}
}

func TestTakeoverBudget(t *testing.T) {
	w, _ := plantest.World3()
	w.Nodes[0].Total = crdt.Resources{CPUs: 100, Memory: 1 << 40, Disk: 1 << 40}
	w.Nodes = w.Nodes[:2]
	w.Dead[stmt.Key{2}] = 50 * time.Second
	proto := w.Instances[0]
	w.Instances = nil
	for i := range plan.TakeoverBudget + 5 {
		s := proto
		s.ID, s.Replicas = string(rune('a'+i)), 1
		w.Instances = append(w.Instances, s)
		c := plantest.ClaimOf(2, 0, crdt.ClaimRunning, true)
		c.Instance = s.ID
		w.Claims[s.ID] = []crdt.Claim{c}
	}
	now := 100 * time.Second
	seen := plan.Plan(plan.Input{Now: 50 * time.Second, Self: stmt.Key{1}, World: w}).Timers
	seen.Repairs = nil // those of spare packs would expire sooner
	out := plan.Plan(plan.Input{Now: now, Self: stmt.Key{1}, World: w, Timers: seen})
	if len(out.Claims) != plan.TakeoverBudget || out.Wake != now+time.Minute {
		t.Errorf("%d takeovers at once, wake after %v; want TakeoverBudget and 1m", len(out.Claims), out.Wake-now)
	}
}

// A VM without a known instance or claim is left as it is for a day.
func TestStrayVMsAreKeptForADay(t *testing.T) {
	w, _ := plantest.World3()
	gone := w.Instances[0]
	w.Instances = nil
	start := 1000 * time.Second
	in := plan.Input{Now: start, Self: stmt.Key{1}, World: w, VMs: map[string]plan.VMStatus{"web-0": {Incarnation: "i", Restart: 7, Phase: plan.VMRunning, Ready: true}}}
	for _, tc := range []struct {
		after time.Duration
		kept  bool
	}{{0, true}, {plan.StrayTime - time.Second, true}, {plan.StrayTime, false}} {
		in.Now = start + tc.after
		out := plan.Plan(in)
		in.Timers = out.Timers
		if kept := len(out.VMs) == 1; kept != tc.kept {
			t.Fatalf("after %v: %+v", tc.after, out.VMs)
		}
		if tc.kept && out.VMs[0] != (plan.VM{ID: "web-0", Run: true, Incarnation: "i", Restart: 7, Keep: true}) {
			t.Errorf("after %v: %+v", tc.after, out.VMs[0])
		}
	}
	known := w
	known.Instances = []appspec.Spec{gone}
	in.Timers = plan.Remember(known, in.Self, in.VMs)
	if out := plan.Plan(in); len(out.VMs) != 0 {
		t.Errorf("a VM of a deleted instance is kept: %+v", out.VMs)
	}
}

// A VM of an instance that was never known here ends at once if its owner, and only its owner, has
// deleted the instance.
func TestStrayVMsOfDeletedInstances(t *testing.T) {
	owner, other := stmt.Key{99}, stmt.Key{98}
	says := func(by stmt.Key, id string) func(stmt.Key, string) bool {
		return func(o stmt.Key, instance string) bool { return o == by && instance == id }
	}
	for _, tc := range []struct {
		name    string
		of      stmt.Key
		deleted func(stmt.Key, string) bool
		kept    bool
	}{
		{"no information on deletions", owner, nil, true},
		{"nothing was deleted", owner, func(stmt.Key, string) bool { return false }, true},
		{"deleted by its owner", owner, says(owner, "web"), false},
		{"the owner deleted another instance", owner, says(owner, "db"), true},
		{"deleted by another owner", owner, says(other, "web"), true},
		{"the VM's owner is unknown", stmt.Key{}, func(stmt.Key, string) bool { return true }, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w, _ := plantest.World3()
			w.Instances, w.Deleted = nil, tc.deleted
			in := plan.Input{Now: 1000 * time.Second, Self: stmt.Key{1}, World: w, VMs: map[string]plan.VMStatus{"web-0": {Phase: plan.VMRunning, Ready: true, Owner: tc.of}}}
			in.Timers = plan.Remember(w, in.Self, in.VMs)
			out := plan.Plan(in)
			if kept := len(out.VMs) == 1; kept != tc.kept || len(out.Timers.Stray) != len(out.VMs) {
				t.Errorf("VMs %+v, strays %v", out.VMs, out.Timers.Stray)
			}
		})
	}
}
