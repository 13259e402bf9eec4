package plan_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

func TestANodeFetchesThePackOfItsKeyKeeper(t *testing.T) {
	const none = "no duty"
	for _, c := range []struct {
		name   string
		change func(*plan.Input)
		want   string
	}{
		{"a voter", func(*plan.Input) {}, "p1, room: true"},
		{"a voter with just enough memory", func(in *plan.Input) { in.World.Nodes[2].Total.Memory = plan.KeyKeeperMemory }, "p1, room: true"},
		{"a voter with less", func(in *plan.Input) { in.World.Nodes[2].Total.Memory = plan.KeyKeeperMemory - 1 }, "p1, room: false"},
		{"a node without a part in it", func(in *plan.Input) { in.Self = stmt.Key{5} }, none},
		{"an operator who refuses the owner", func(in *plan.Input) { in.Accepts = func(stmt.Key) bool { return false } }, none},
		{"a spec of a newer version", func(in *plan.Input) { in.World.Instances[0].Critical = []string{"future"} }, none},
	} {
		w, s := plantest.ConfidentialWorld()
		plantest.AddCopies(&w, s)
		in := plan.Input{Now: time.Hour, Self: stmt.Key{3}, World: w}
		c.change(&in)
		out, got := plan.Plan(in), none
		for _, duty := range out.KeyDuties {
			got = fmt.Sprintf("%s, room: %t", duty.Pack, duty.HasRoom)
			if duty.Instance != s.ID || !slices.Contains(out.Fetch, duty.Pack) {
				t.Errorf("%s: the duty is %+v, and the node fetches %v", c.name, duty, out.Fetch)
			}
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestWaitingForTheOwnerDoesNotFailARelease(t *testing.T) {
	for code, isUndone := range map[codes.Code]bool{codes.AwaitsKey: false, codes.OlderDisk: false, codes.Starting: true} {
		h := newReleaseHost(t, false)
		h.release(true)
		h.newest(func(vm *plan.VMStatus) { vm.Why, vm.Reason = codes.Why{Code: code}, "it waits" })
		h.pass(time.Hour)
		if (h.claim().Release.Undone != "") != isUndone {
			t.Errorf("an hour of %s: %+v", code, h.claim().Release)
		}
	}
}

func TestKeyKeepersOfAnUndoneReleaseBootThePreviousOne(t *testing.T) {
	h := newReleaseHost(t, false)
	h.in.World.Nodes[0].Labels, h.spec().Grant = map[string]string{nodelabel.Confidential: nodelabel.ConfidentialRun}, &appspec.Grant{}
	expect := func(pack string) {
		t.Helper()
		if got := h.out.KeyDuties; len(got) != 1 || got[0].Pack != pack {
			t.Errorf("the duties are %+v, want the pack %s", got, pack)
		}
	}
	h.release(true)
	expect(secondPack)
	h.newest(crashes(plan.CrashLoopRestarts))
	expect(firstPack)
}
