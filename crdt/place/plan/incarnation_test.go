package plan_test

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

func signedBefore() appspec.Spec {
	return appspec.Spec{
		Name: "web", SSHKeys: []string{"ssh-ed25519 k"},
		Pack: "bafypack", DiskBytes: 5 << 30, VCPU: 2, MemoryBytes: 512 << 20, Expose: []string{"8080/tcp"},
		Recreate: 2, Restart: 3,
		Env: map[string]string{"A": "1"},
	}
}

// A stored spec may lack a disk name. Its VMs must keep the names and tokens that are stored
// with them. Otherwise an upgrade of formd would replace every disk or reboot every VM.
func TestStoredNamesAndTokensStay(t *testing.T) {
	s := signedBefore()
	if got, want := appspec.Incarnation(&s, s.Pack), "iektxac454gonb35"; got != want {
		t.Errorf("incarnation %q, was %q", got, want)
	}
	if got, want := s.RestartToken(), uint64(3555384802388642722); got != want {
		t.Errorf("the restart token is %d, but stored VMs have %d", got, want)
	}
	s.Partition = appspec.PartitionFence
	if got, want := s.RestartToken(), uint64(16127570937677171844); got != want {
		t.Errorf("the restart token of a leased instance is %d, but stored VMs have %d", got, want)
	}
}

// The next spec can name a replica's existing disk, whatever else it changes.
func TestOwnerNamesTheDisk(t *testing.T) {
	old := signedBefore()
	present := appspec.Incarnation(&old, old.Pack)
	next := old
	next.NameDisk(present)
	for what, change := range map[string]func(s *appspec.Spec){
		"nothing":       func(*appspec.Spec) {},
		"another pack":  func(s *appspec.Spec) { s.Pack = "bafyother" },
		"a larger disk": func(s *appspec.Spec) { s.DiskBytes *= 2 },
	} {
		s := next
		change(&s)
		if got := appspec.Incarnation(&s, s.Pack); got != present {
			t.Errorf("%s: the disk name changed to %q from %q", what, got, present)
		}
		if same := s.RestartToken() == next.RestartToken(); same != (what == "nothing") {
			t.Errorf("%s: restart token changed: %v, want the opposite", what, !same)
		}
	}

	next.Recreate++ // by a version of form that does not know names
	fresh := appspec.Incarnation(&next, next.Pack)
	if fresh == present {
		t.Fatal("raising Recreate, without a new disk name, did not give a new disk name")
	}
	next.Recreate++
	if again := appspec.Incarnation(&next, next.Pack); again == present || again == fresh {
		t.Fatalf("raising Recreate again reused the disk name %q", again)
	}
	next.NameDisk(present)
	if got := appspec.Incarnation(&next, next.Pack); got != present {
		t.Fatalf("naming the first disk again gave the different name %q", got)
	}
	next.NameDisk(fresh)
	if got := appspec.Incarnation(&next, next.Pack); got != fresh {
		t.Fatalf("naming the second disk again gave %q, want %q", got, fresh)
	}
}

// A disk cannot shrink, and a VM does not reboot for such a request. Other changes still reach it,
// and its claim reports the disk's real size.
func TestDiskDoesNotShrink(t *testing.T) {
	c := plantest.NewCluster(1)
	c.Ship("web", 1, "p1")
	c.Change("web", "names its disk", func(s *appspec.Spec) { s.NameDisk("data") })
	c.Run(10 * time.Second)
	vm := c.Node(1).Vms[appspec.VMID("web", 0)]
	reason := func() string { return c.Node(1).Claims[plan.Slot{"web", 0}].Reason }
	const why = "its disk stays at 5 GiB: a disk cannot become smaller (2 GiB)"

	c.Change("web", "wants 2 GiB of disk", func(s *appspec.Spec) { s.DiskBytes = 2 << 30 })
	c.Run(10 * time.Second)
	if vm.Boots != 1 || reason() != plan.ReasonChangeRefused+why {
		t.Errorf("booted %d times, %q", vm.Boots, reason())
	}
	c.Change("web", "restarts", func(s *appspec.Spec) { s.Restart++ })
	c.Run(10 * time.Second)
	if got := c.Node(1).Vms[appspec.VMID("web", 0)]; got != vm || vm.Boots != 2 {
		t.Errorf("after a restart: %d boots, same disk: %v; want 2 boots on the same disk", vm.Boots, got == vm)
	}
	c.Ship("web", 1, "p2") // and 5 GiB again
	c.Run(20 * time.Second)
	if got := c.Node(1).Vms[appspec.VMID("web", 0)]; got != vm || vm.Boots != 3 || reason() != "" {
		t.Errorf("with another pack: %d boots, same disk: %v, reason %q; want 3 boots on the same disk and no reason", vm.Boots, got == vm, reason())
	}
	for _, b := range append(c.Bad, c.Settled()...) {
		t.Error(b)
	}
}

func TestVolumesThatOutgrewTheirReleaseHaveACode(t *testing.T) {
	c := newQuotaSwarm(t, 12)
	ship(c, "small", 2, 1)
	c.Expect(0, "n1: running hold")
	if word, reason, code := explain.StatusWithCode(c.World(), &c.Spec); word != explain.Success || code != codes.KeepsSize {
		t.Errorf("the status is %s %s: %s", word, code, reason)
	}
}

// A VM that a release replaces takes time to stop: its volumes are copied, and its programs save
// their state. Its mesh peers must keep it until then, or the release would cut its connections at
// once.
func TestReleaseKeepsOldVMOnTheMesh(t *testing.T) {
	w, s := plantest.World3()
	s.Replicas = 1
	was := plan.VMStatus{Incarnation: appspec.Incarnation(s, s.Pack), Restart: s.RestartToken(), Phase: plan.VMRunning, Ready: true, Booted: true,
		StartedAt: 10, ReadyAt: 12, MeshKey: "old", SSHHostKey: "host-old"}
	w.Claims["web"] = []crdt.Claim{plantest.ClaimOf(1, 0, crdt.ClaimRunning, true)}
	s.Pack, s.Generation = "p2", s.Generation+1
	in := plan.Input{Self: stmt.Key{1}, World: w, Packs: map[string]plan.PackStatus{"p1": {State: plan.Complete}, "p2": {State: plan.Complete}}}
	stops, stopped, failed := was, was, was
	stops.Phase, stops.Ready = plan.VMStopping, false
	stopped.Phase, failed.Phase = plan.VMStopped, plan.VMFailed
	boots := plan.VMStatus{Incarnation: appspec.Incarnation(s, s.Pack), Restart: s.RestartToken(), Phase: plan.VMLaunching, StartedAt: 90}
	serves := boots
	serves.Phase, serves.Ready, serves.Booted, serves.MeshKey = plan.VMRunning, true, true, "new"
	for _, tc := range []struct {
		name  string
		vm    plan.VMStatus
		key   string
		ready bool
	}{
		{"the old VM still runs", was, "old", false},
		{"the old VM is shutting down", stops, "old", false},
		{"the old VM has stopped", stopped, "", false},
		{"the old VM has failed", failed, "", false},
		{"the new VM is booting", boots, "", false},
		{"the new VM serves", serves, "new", true},
	} {
		in.VMs = map[string]plan.VMStatus{"web-0": tc.vm}
		out := plan.Plan(in)
		if len(out.Claims) != 1 || len(out.VMs) != 1 || out.VMs[0].Pack != "p2" || !out.VMs[0].Run {
			t.Fatalf("%s: claims %+v, VMs %+v", tc.name, out.Claims, out.VMs)
		}
		if c := out.Claims[0]; c.MeshKey != tc.key || c.Ready != tc.ready {
			t.Errorf("%s: the claim has the mesh key %q, ready %v; want %q, %v", tc.name, c.MeshKey, c.Ready, tc.key, tc.ready)
		}
	}
}
