package plan

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// confidentialWorld has five nodes with SEV-SNP. Node 1 runs the only replica of a confidential instance.
func confidentialWorld() (World, *appspec.Spec) {
	w, s := world3()
	w.Nodes = append(w.Nodes, crdt.Node{Key: stmt.Key{4}}, crdt.Node{Key: stmt.Key{5}})
	for i := range w.Nodes {
		w.Nodes[i].Total, w.Nodes[i].Labels = w.Nodes[0].Total, map[string]string{nodelabel.Confidential: nodelabel.ConfidentialRun, nodelabel.TEE: nodelabel.TEESNP}
	}
	s.Replicas, s.Grant, s.Labels = 1, &appspec.Grant{}, map[string]string{nodelabel.Confidential: nodelabel.ConfidentialRun, nodelabel.TEE: nodelabel.TEESNP}
	w.Claims[s.ID] = []crdt.Claim{claimOf(1, 0, crdt.ClaimRunning, true)}
	return w, s
}

// addCopies gives the replica a standby on node 2, and the voters 1, 3 and 4.
func addCopies(w *World, s *appspec.Spec) {
	s.Replicate, s.Voters = appspec.ReplicateSync, []stmt.Key{{1}, {3}, {4}}
	holder := claimOf(1, 0, crdt.ClaimRunning, true)
	holder.Copy = &crdt.Copy{Generation: holder.Generation, Peers: []crdt.CopyPeer{{Node: stmt.Key{2}, Roles: crdt.ListedStandby}}}
	w.Copies = map[string][]crdt.Claim{s.ID: {holder}}
}

func TestKeyKeepersRunWhereTheKeyMayBeNeeded(t *testing.T) {
	for _, c := range []struct {
		name, want string
		change     func(*World, *appspec.Spec)
	}{
		{"the holder, its standby and the voters", "1234", func(*World, *appspec.Spec) {}},
		{"a stopped instance", "1234", func(_ *World, s *appspec.Spec) { s.Phase = appspec.PhaseStopped }},
		{"an ordinary instance", "", func(_ *World, s *appspec.Spec) { s.Grant = nil }},
		{"a dead voter", "124", func(w *World, _ *appspec.Spec) { w.Dead[stmt.Key{3}] = time.Second }},
		{"a voter without the hardware", "124", func(w *World, _ *appspec.Spec) { w.Nodes[2].Labels = nil }},
		{"a voter that only simulates it", "124", func(w *World, _ *appspec.Spec) { w.Nodes[2].Labels[nodelabel.TEE] = nodelabel.TEESimulated }},
		{"the same, if the owner allows that", "1234", func(w *World, s *appspec.Spec) {
			w.Nodes[2].Labels[nodelabel.TEE] = nodelabel.TEESimulated
			delete(s.Labels, nodelabel.TEE)
		}},
		{"a voter that refuses the owner", "124", func(w *World, _ *appspec.Spec) { w.Nodes[2].Labels[nodelabel.Accept] = "keys:" }},
		{"a voter that is no host", "124", func(w *World, _ *appspec.Spec) {
			w.MayRun = func(_ *appspec.Spec, k stmt.Key) bool { return k != stmt.Key{3} }
		}},
		{"a voter that has no record", "123", func(_ *World, s *appspec.Spec) { s.Voters[2] = stmt.Key{9} }},
	} {
		w, s := confidentialWorld()
		addCopies(&w, s)
		c.change(&w, s)
		got := ""
		for _, k := range w.KeyKeepers(s) {
			got += fmt.Sprint(k[0])
		}
		if got != c.want {
			t.Errorf("%s: the key keepers are on the nodes %q, want %q", c.name, got, c.want)
		}
	}
}

func TestWithoutCopiesTheNextHostKeepsTheKey(t *testing.T) {
	w, s := confidentialWorld()
	s.Voters = []stmt.Key{{3}, {4}, {5}} // they have nothing to vote on
	if got, want := w.KeyKeepers(s), append([]stmt.Key{{1}}, w.Standbys(s)...); len(got) != 2 || !slices.Equal(got, want) {
		t.Errorf("the key keepers are %v, want %v", got, want)
	}
}

func TestANodeFetchesThePackOfItsKeyKeeper(t *testing.T) {
	const none = "no duty"
	for _, c := range []struct {
		name   string
		change func(*Input)
		want   string
	}{
		{"a voter", func(*Input) {}, "p1, room: true"},
		{"a voter with just enough memory", func(in *Input) { in.World.Nodes[2].Total.Memory = KeyKeeperMemory }, "p1, room: true"},
		{"a voter with less", func(in *Input) { in.World.Nodes[2].Total.Memory = KeyKeeperMemory - 1 }, "p1, room: false"},
		{"a node without a part in it", func(in *Input) { in.Self = stmt.Key{5} }, none},
		{"an operator who refuses the owner", func(in *Input) { in.Accepts = func(stmt.Key) bool { return false } }, none},
		{"a spec of a newer version", func(in *Input) { in.World.Instances[0].Critical = []string{"future"} }, none},
	} {
		w, s := confidentialWorld()
		addCopies(&w, s)
		in := Input{Now: time.Hour, Self: stmt.Key{3}, World: w}
		c.change(&in)
		out, got := Plan(in), none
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

func TestVotersThatCannotKeepTheKeyAreReported(t *testing.T) {
	w, s := confidentialWorld()
	addCopies(&w, s)
	if w.Nodes[2].Labels = nil; w.votersWithoutKeys(s) != (cause{}) {
		t.Errorf("two of three suffice, but: %+v", w.votersWithoutKeys(s))
	}
	if w.Nodes[3].Labels = nil; !strings.Contains(w.votersWithoutKeys(s).text, "only 1 of its 3 voters") {
		t.Errorf("one of three: %+v", w.votersWithoutKeys(s))
	}
}

func TestWaitingForTheOwnerDoesNotFailARelease(t *testing.T) {
	for code, isUndone := range map[codes.Code]bool{codes.AwaitsKey: false, codes.OlderDisk: false, codes.Starting: true} {
		h := newReleaseHost(t, false)
		h.release(true)
		h.newest(func(vm *VMStatus) { vm.Why, vm.Reason = codes.Why{Code: code}, "it waits" })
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
	h.newest(crashes(crashLoopRestarts))
	expect(firstPack)
}
