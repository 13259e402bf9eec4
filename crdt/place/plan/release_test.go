package plan_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

const (
	firstPack  = "bafyreiga2o5b2veasi7upx4pb7ilozfu3vchetin6gqavqbi3ea64jpaum"
	secondPack = "bafyreibys2olecsbpamhssai4uxk357cf5q2xcb66l5fccunybcujpndvm"
)

// releaseHost is a node that runs one replica of web. Its VMs start at once, and then do what the
// test says.
type releaseHost struct {
	t     *testing.T
	in    plan.Input
	out   plan.Output
	boots int64
}

func newReleaseHost(t *testing.T, volumes bool) *releaseHost {
	labels := map[string]string{}
	if volumes {
		labels[nodelabel.Volumes] = nodelabel.VolumesKept
	}
	spec := appspec.Spec{
		ID: "web", Owner: stmt.Key{99}, Generation: 1,
		Name: "web", Replicas: 1,
		Pack: firstPack, Disk: "one", VCPU: 1, MemoryBytes: 1 << 30, DiskBytes: 5 << 30,
		Phase:  appspec.PhaseRunning,
		Labels: labels,
	}
	h := &releaseHost{t: t, in: plan.Input{Now: time.Hour, Self: stmt.Key{1}, MayStartBeside: true, VMs: map[string]plan.VMStatus{},
		Packs: map[string]plan.PackStatus{firstPack: {State: plan.Complete}, secondPack: {State: plan.Complete}},
		World: world.World{
			Instances: []appspec.Spec{spec}, Claims: map[string][]crdt.Claim{}, MayRun: func(*appspec.Spec, stmt.Key) bool { return true },
			Nodes: []crdt.Node{{Key: stmt.Key{1}, Labels: labels, Total: crdt.Resources{CPUs: 4, Memory: 4 << 30, Disk: 100 << 30}}},
		}}}
	h.pass(time.Minute)
	h.newest(becomesReady)
	h.want(explain.Success, codes.Ready, "one")
	return h
}

func (h *releaseHost) spec() *appspec.Spec { return &h.in.World.Instances[0] }

func (h *releaseHost) claim() crdt.Claim { return h.out.Claims[0] }

func (h *releaseHost) release(fallback bool, change ...func(*appspec.Spec)) {
	s, previous := h.spec(), *h.spec()
	s.Pack, s.Disk = secondPack, "two"
	for _, c := range change {
		c(s)
	}
	if fallback {
		if err := s.SetFallback(&previous, nil, time.Minute); err != nil {
			h.t.Fatal(err)
		}
	}
	s.Generation++
	h.pass(0)
}

// pass lets time pass, and then plans until nothing changes.
func (h *releaseHost) pass(d time.Duration) {
	for range 4 {
		h.out = plan.Plan(h.in)
		h.in.Timers, h.in.Now, d = h.out.Timers, h.in.Now+d, 0
		others := slices.DeleteFunc(h.in.World.Claims["web"], func(c crdt.Claim) bool { return c.Node == h.in.Self })
		h.in.World.Claims["web"] = append(others, h.out.Claims...)
		for _, want := range h.out.VMs {
			h.in.VMs[want.ID] = h.follow(h.in.VMs[want.ID], want)
		}
	}
}

func (h *releaseHost) follow(vm plan.VMStatus, want plan.VM) plan.VMStatus {
	isRun := func(vm *plan.VMStatus, v plan.VM) bool {
		return vm != nil && vm.Incarnation == v.Incarnation && vm.Restart == v.Restart
	}
	boot := func(v plan.VM) plan.VMStatus {
		h.boots++
		return plan.VMStatus{Incarnation: v.Incarnation, Restart: v.Restart, Phase: plan.VMLaunching, Booted: true, StartedAt: h.boots, MeshKey: v.Incarnation,
			Size: crdt.Resources{CPUs: 1, Memory: 1 << 30, Disk: 5 << 30}, HasVolumes: world.HasVolumes(h.spec())}
	}
	switch {
	case isRun(vm.Next, want) && (vm.Incarnation != want.Incarnation || vm.Written == codes.WrittenNothing):
		vm.Next.Serves = true
	case !isRun(&vm, want):
		return boot(want)
	case want.Next == nil:
		vm.Next = nil
	case !isRun(vm.Next, *want.Next):
		vm.Next = new(boot(*want.Next))
	}
	return vm
}

// newest changes the VM that started last.
func (h *releaseHost) newest(change func(*plan.VMStatus)) {
	vm := h.in.VMs["web-0"]
	if vm.Next != nil {
		change(vm.Next)
	} else {
		change(&vm)
	}
	h.in.VMs["web-0"] = vm
	h.pass(0)
}

func (h *releaseHost) oldVMStops() {
	next := *h.in.VMs["web-0"].Next
	next.Serves = false
	h.in.VMs["web-0"] = next
	h.pass(0)
}

func becomesReady(vm *plan.VMStatus) { vm.Phase, vm.Ready, vm.ReadyAt = plan.VMRunning, true, 1 }

func crashes(restarts int) func(*plan.VMStatus) {
	return func(vm *plan.VMStatus) {
		vm.Phase, vm.Ready, vm.Restarts, vm.Reason, vm.Why = plan.VMUnhealthy, false, restarts, "PAYMENT_URL is missing", codes.Why{Code: codes.Exited}
	}
}

// want checks the instance's status, and the disks of its VMs. It returns the status's reason.
func (h *releaseHost) want(status string, code codes.Code, disks string) string {
	h.t.Helper()
	vm := h.in.VMs["web-0"]
	running := vm.Incarnation
	if vm.Next != nil {
		running += " " + vm.Next.Incarnation
	}
	word, reason, got := explain.StatusWithCode(h.in.World, h.spec())
	if word != status || got != code || running != disks {
		h.t.Fatalf("%s, %s (%s) with the disks %q; want %s, %s with %q", word, got, reason, running, status, code, disks)
	}
	return reason
}

func TestOldVMServesUntilTheNextIsReady(t *testing.T) {
	h := newReleaseHost(t, false)
	h.release(true)
	h.want(explain.Pending, codes.StartsBeside, "one two")
	if !h.claim().Ready || h.claim().Pack != firstPack {
		t.Fatalf("the old release does not serve: %+v", h.claim())
	}
	h.newest(becomesReady)
	h.want(explain.Pending, codes.Switching, "one two")
	if !h.claim().Ready || h.claim().Pack != secondPack || h.claim().MeshKey != "one" || h.claim().Release.NextKey != "two" {
		t.Fatalf("want the next VM to serve, and the old one to stay on the mesh: %+v", h.claim())
	}
	h.oldVMStops()
	h.want(explain.Success, codes.Ready, "two")
	if h.boots != 2 || h.claim().Release != (crdt.ReleaseState{}) || h.in.World.MayUndo(h.spec()) {
		t.Errorf("%d boots, %+v", h.boots, h.claim())
	}
}

func TestFailedReleaseIsUndone(t *testing.T) {
	for name, fail := range map[string]func(*releaseHost){
		"crash loop":  func(h *releaseHost) { h.newest(crashes(plan.CrashLoopRestarts)) },
		"failed VM":   func(h *releaseHost) { h.newest(func(vm *plan.VMStatus) { crashes(0)(vm); vm.Phase = plan.VMFailed }) },
		"never ready": func(h *releaseHost) { h.newest(crashes(1)); h.pass(time.Minute) },
	} {
		t.Run(name+" beside the old VM", func(t *testing.T) {
			h := newReleaseHost(t, false)
			h.release(true)
			fail(h)
			if reason := h.want(explain.Failure, codes.Undone, "one"); !strings.Contains(reason, "PAYMENT_URL is missing") || h.boots != 2 || !h.claim().Ready {
				t.Errorf("%q after %d boots, want the cause, and the old VM untouched", reason, h.boots)
			}
		})
		t.Run(name+" with volumes", func(t *testing.T) {
			h := newReleaseHost(t, true)
			h.release(true)
			h.want(explain.Pending, codes.Starting, "two")
			fail(h)
			h.want(explain.Pending, codes.Undone, "one")
			if vm := h.out.VMs[0]; !vm.Previous || vm.Pack != firstPack {
				t.Errorf("%+v is not defined by the fallback", vm)
			}
			h.in.Timers = plan.Timers{} // formd restarts
			h.newest(becomesReady)
			h.want(explain.Failure, codes.Undone, "one")
		})
	}
}

func TestRestartAfterAnUndoRebootsThePreviousReleaseInTurn(t *testing.T) {
	h := newReleaseHost(t, true)
	h.release(true)
	h.newest(crashes(plan.CrashLoopRestarts))
	h.newest(becomesReady)
	boots := h.boots
	h.spec().RestartBoth()
	h.spec().Generation++
	h.want(explain.Pending, codes.Undone, "one") // so a wait does not end before the restart

	previous, _ := h.spec().Previous()
	previous.Replicas = 2
	first, second := h.claim(), h.claim()
	second.Slot = 1
	isSecondsTurn := func() bool {
		return plan.IsRolloutTurn(h.in.World, &previous, []crdt.Claim{first, second}, second)
	}
	if isSecondsTurn() {
		t.Error("two replicas restart at once")
	}

	h.pass(0)
	h.want(explain.Pending, codes.Undone, "one")
	h.newest(becomesReady)
	h.want(explain.Failure, codes.Undone, "one")
	first = h.claim()
	if h.boots != boots+1 || !isSecondsTurn() {
		t.Errorf("%d boots, want one, and then the next replica's turn: %+v", h.boots-boots, first)
	}
}

func TestAFewCrashesDoNotUndoARelease(t *testing.T) {
	h := newReleaseHost(t, true)
	h.release(true)
	h.newest(crashes(plan.CrashLoopRestarts - 1))
	h.pass(time.Minute - time.Second)
	h.newest(func(vm *plan.VMStatus) { becomesReady(vm); vm.Reason, vm.Why = "", codes.Why{} })
	h.want(explain.Success, codes.Ready, "two")
}

func TestReleaseThatWasReadyIsNeverUndone(t *testing.T) {
	h := newReleaseHost(t, true)
	h.release(true)
	h.newest(becomesReady)
	h.newest(func(vm *plan.VMStatus) { vm.ReadyAt = 0; crashes(9)(vm) }) // after a reboot
	h.pass(time.Hour)
	h.want(explain.Failure, codes.Exited, "two")
	if !h.claim().Release.CrashLoop {
		t.Error("the claim does not report the crash loop")
	}
}

func TestFailedReleaseWithoutFallbackStays(t *testing.T) {
	h := newReleaseHost(t, false)
	h.release(false)
	h.newest(crashes(plan.CrashLoopRestarts))
	h.oldVMStops()
	h.want(explain.Failure, codes.Exited, "two")
}

func TestVMsRunSideBySideOnlyIfTheyCan(t *testing.T) {
	for name, prepare := range map[string]func(*releaseHost){
		"the node lacks memory": func(h *releaseHost) { h.in.World.Nodes[0].Total.Memory = 3 << 29 },
		"the host cannot":       func(h *releaseHost) { h.in.MayStartBeside = false },
		"the quota has no room": func(h *releaseHost) {
			h.in.World.Quota = func(stmt.Key) (stmt.Quota, bool) { return stmt.Quota{Memory: 3 << 29}, true }
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := newReleaseHost(t, false)
			prepare(h)
			h.release(true)
			h.want(explain.Pending, codes.Starting, "two")
		})
	}
}

// takeOverOnAnotherNode makes the host a second node, which sees the first one dead.
func (h *releaseHost) takeOverOnAnotherNode() {
	other := h.in.World.Nodes[0]
	other.Key = stmt.Key{2}
	h.in.World.Nodes, h.in.World.Dead = append(h.in.World.Nodes, other), map[stmt.Key]time.Duration{h.in.Self: h.in.Now}
	h.in.Self, h.in.VMs, h.in.Timers = other.Key, map[string]plan.VMStatus{}, plan.Timers{}
	h.pass(time.Minute)
}

func TestATakeoverPutsNoServingReleaseOnTrialAgain(t *testing.T) {
	h := newReleaseHost(t, false)
	h.in.MayStartBeside = false
	h.release(true)
	h.newest(becomesReady)
	h.takeOverOnAnotherNode()
	h.newest(func(vm *plan.VMStatus) { *vm = plan.VMStatus{Phase: plan.VMStopped} }) // listed, but not yet launched
	h.newest(crashes(plan.CrashLoopRestarts))
	if got := h.in.VMs["web-0"].Incarnation; got != "two" {
		t.Errorf("the next node runs disk %q, want that of the release that served", got)
	}
}

func TestTakeoverRunsTheReleaseThatServed(t *testing.T) {
	for disk, outcome := range map[string]func(*plan.VMStatus){"one": crashes(plan.CrashLoopRestarts), "two": becomesReady} {
		h := newReleaseHost(t, false)
		h.in.MayStartBeside = false
		h.release(true)
		h.newest(outcome)
		h.newest(becomesReady)
		h.takeOverOnAnotherNode()
		h.newest(crashes(plan.CrashLoopRestarts))
		if got := h.in.VMs["web-0"].Incarnation; got != disk {
			t.Errorf("the next node runs disk %q, want %q", got, disk)
		}
	}
}

func TestFallbackGivesNoMoreThanTheQuota(t *testing.T) {
	for quota, disk := range map[uint64]string{1 << 30: "one", 1 << 29: "two"} {
		h := newReleaseHost(t, true)
		h.release(true, func(s *appspec.Spec) { s.MemoryBytes = 1 << 28 })
		h.in.World.Quota = func(stmt.Key) (stmt.Quota, bool) { return stmt.Quota{Memory: quota}, true }
		h.newest(crashes(plan.CrashLoopRestarts))
		if got := h.in.VMs["web-0"].Incarnation; got != disk {
			t.Errorf("with a quota of %d MiB the node runs disk %q, want %q", quota>>20, got, disk)
		}
	}
}

func TestChangeThatKeepsAnOutdatedFallbackEndsIt(t *testing.T) {
	h := newReleaseHost(t, true)
	h.release(true)
	h.newest(becomesReady)
	h.release(false, func(s *appspec.Spec) { s.Restart++ })
	h.newest(crashes(plan.CrashLoopRestarts))
	h.want(explain.Failure, codes.Exited, "two")
}
