package explain_test

import (
	"cmp"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

func TestStatus(t *testing.T) {
	running, failed := crdt.ClaimRunning, crdt.ClaimFailed
	for _, tc := range []struct {
		name   string
		claims []crdt.Claim
		change func(w *world.World, s *appspec.Spec)
		word   string
		reason string // contained
	}{
		{"nothing yet", nil, nil, explain.Pending, "0 of 2 replicas ready: replica 0 waits for a node"},
		{"one replica is fetching", []crdt.Claim{plantest.ClaimOf(1, 0, running, true), plantest.ClaimOf(2, 1, crdt.ClaimFetching, false)}, nil, explain.Pending, "replica 1 is fetching"},
		{"all ready", []crdt.Claim{plantest.ClaimOf(1, 0, running, true), plantest.ClaimOf(2, 1, running, true)}, nil, explain.Success, ""},
		{"a node short", []crdt.Claim{plantest.ClaimOf(1, 0, running, true)}, func(w *world.World, _ *appspec.Spec) {
			w.Nodes = w.Nodes[:1]
		}, explain.Success, "1 of 2 replicas ready: no other node is available"},
		{"the other replicas do not fit", []crdt.Claim{plantest.ClaimOf(1, 0, running, true)}, func(w *world.World, _ *appspec.Spec) {
			w.Nodes[1].Total.Memory, w.Nodes[2].Labels = 1, map[string]string{nodelabel.Accept: "keys:"}
		}, explain.Success, "does not accept this owner's instances"},
		{"one replica failed and another node can run it", []crdt.Claim{plantest.ClaimOf(1, 0, running, true), plantest.ClaimOf(2, 1, failed, false)}, nil, explain.Pending, "replica 1 waits for a node"},
		{"failed everywhere", []crdt.Claim{plantest.ClaimOf(1, 0, failed, false), plantest.ClaimOf(2, 1, failed, false), plantest.ClaimOf(3, 0, failed, false)}, func(_ *world.World, _ *appspec.Spec) {}, explain.Failure, "replica 0 failed: no reason given"},
		{"unhealthy from the start", []crdt.Claim{plantest.ClaimOf(1, 0, crdt.ClaimUnhealthy, false), plantest.ClaimOf(2, 1, crdt.ClaimUnhealthy, false)}, func(w *world.World, _ *appspec.Spec) {
			w.Claims["web"][0].Reason = "exit code 1"
		}, explain.Failure, "replica 0 is unhealthy: exit code 1"},
		{"one replica serves and one is unhealthy", []crdt.Claim{plantest.ClaimOf(1, 0, running, true), plantest.ClaimOf(2, 1, crdt.ClaimUnhealthy, false)}, nil, explain.Success, "1 of 2 replicas ready: replica 1 is unhealthy"},
		{"node died, not taken over yet", []crdt.Claim{plantest.ClaimOf(1, 0, running, true), plantest.ClaimOf(2, 1, running, true)}, func(w *world.World, _ *appspec.Spec) {
			w.Dead[stmt.Key{2}] = 1 * time.Second
		}, explain.Pending, "replica 1 waits for a node"},
		{"no node at all fits", nil, func(_ *world.World, s *appspec.Spec) { s.MemoryBytes = 200_000 << 20 }, explain.Failure, "no node is eligible: "},
		{"no node has the label", nil, func(_ *world.World, s *appspec.Spec) { s.Labels = map[string]string{"disk": "ssd"} }, explain.Failure, "label disk=ssd missing"},
		{"rollout under way", []crdt.Claim{plantest.ClaimOf(1, 0, running, true), plantest.ClaimOf(2, 1, running, true)}, func(_ *world.World, s *appspec.Spec) {
			s.Generation = 4
		}, explain.Pending, "replica 0 waits for its turn"},
		{"rollout stuck", []crdt.Claim{plantest.ClaimOf(1, 0, failed, false), plantest.ClaimOf(2, 1, running, true)}, func(w *world.World, s *appspec.Spec) {
			w.Nodes = w.Nodes[:2]
			s.Generation = 4
			w.Claims["web"][0].SpecGeneration, w.Claims["web"][0].Reason = 4, "boom"
		}, explain.Failure, "cannot be rolled out: replica 0 failed: boom"},
		{"the previous release failed and the next has not begun", []crdt.Claim{plantest.ClaimOf(1, 0, crdt.ClaimUnhealthy, false), plantest.ClaimOf(2, 1, crdt.ClaimUnhealthy, false)}, func(w *world.World, s *appspec.Spec) {
			s.Generation = 4
			w.Claims["web"][0].Reason = "entrypoint exited with code 3"
		}, explain.Pending, "replica 0 on " + stmt.Key{1}.Short() + " is about to restart for the latest change"},
		{"the previous release fails until the next pack arrives", []crdt.Claim{plantest.ClaimOf(1, 0, crdt.ClaimUnhealthy, false), plantest.ClaimOf(2, 1, running, true)}, func(w *world.World, s *appspec.Spec) {
			s.Generation = 4
			w.Claims["web"][0].Reason = "fetches its next pack: 3 of 8 MiB"
		}, explain.Pending, "fetches its next pack: 3 of 8 MiB"},
		{"the previous release failed and the change is refused", []crdt.Claim{plantest.ClaimOf(1, 0, crdt.ClaimUnhealthy, false), plantest.ClaimOf(2, 1, running, true)}, func(w *world.World, s *appspec.Spec) {
			s.Generation = 4
			w.Claims["web"][0].Reason = plan.ReasonChangeRefused + "no room"
		}, explain.Failure, "cannot be rolled out: replica 0 on " + stmt.Key{1}.Short() + ": no room"},
		{"all replicas serve and one has a full disk", []crdt.Claim{plantest.ClaimOf(1, 0, running, true), plantest.ClaimOf(2, 1, running, true)}, func(w *world.World, _ *appspec.Spec) {
			w.Claims["web"][1].Reason = "its disk is full"
		}, explain.Success, "replica 1: its disk is full"},
		{"stopped", []crdt.Claim{plantest.ClaimOf(1, 0, crdt.ClaimStopped, false)}, func(_ *world.World, s *appspec.Spec) { s.Phase = appspec.PhaseStopped }, explain.Success, "stopped"},
		{"stopping", []crdt.Claim{plantest.ClaimOf(1, 0, running, false)}, func(_ *world.World, s *appspec.Spec) { s.Phase = appspec.PhaseStopped }, explain.Pending, "replica 0 is stopping"},
		{"fence without voters", nil, func(_ *world.World, s *appspec.Spec) { s.Partition = "fence" }, explain.Failure, "fence needs voters"},
		{"sizes out of bounds", nil, func(_ *world.World, s *appspec.Spec) { s.VCPU = -1 }, explain.Failure, "-1 vCPUs, allowed are 1 to 128"},
		{"critical key", nil, func(_ *world.World, s *appspec.Spec) { s.Critical = []string{"x"} }, explain.Failure, "does not know: x"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w, s := plantest.World3()
			w.Claims["web"] = tc.claims
			if tc.change != nil {
				tc.change(&w, s)
			}
			word, reason := explain.Status(w, s)
			if word != tc.word || !strings.Contains(reason, tc.reason) || (tc.reason == "") != (reason == "") {
				t.Errorf("%s { %s }, want %s { …%s… }", word, reason, tc.word, tc.reason)
			}
			// A stored claim may have the same text without the code.
			_, _, code := explain.StatusWithCode(w, s)
			if implied := cmp.Or(codes.FromText(reason).Code, codes.Ready); code != implied {
				t.Errorf("%q has the code %q, but implies %q", reason, code, implied)
			}
		})
	}
}

// Status does not trust a running claim from before its node restarted or was unreachable. Other
// claims are shown as they are.
func TestStatusOfStaleClaims(t *testing.T) {
	w, s := plantest.World3()
	w.Claims["web"] = []crdt.Claim{plantest.ClaimOf(1, 0, crdt.ClaimRunning, true), plantest.ClaimOf(2, 1, crdt.ClaimRunning, true)}
	doubted := byte(0)
	w.Stale = func(c crdt.Claim) string {
		if c.Node == (stmt.Key{doubted}) {
			return world.StaleRestarted
		}
		return ""
	}
	for node, want := range []string{"SUCCESS ", "PENDING 1 of 2 replicas ready: replica 0 is claimed on ", "PENDING 1 of 2 replicas ready: replica 1 is claimed on "} {
		doubted = byte(node)
		word, reason := explain.Status(w, s)
		if got := word + " " + reason; !strings.HasPrefix(got, want) || node > 0 && !strings.HasSuffix(got, ": "+world.StaleRestarted) {
			t.Errorf("with the claim of node %d stale, the status is wrong: %s", node, got)
		}
		if sum, want := explain.CountReplicas(w), 2-min(node, 1); sum.Ready != want {
			t.Errorf("with the claim of node %d stale, %d replicas count as ready, want %d", node, sum.Ready, want)
		}
	}
	doubted = 1
	w.Claims["web"][0] = plantest.ClaimOf(1, 0, crdt.ClaimFailed, false)
	if got := w.WithoutStale(w.Claims["web"]); got[0].Phase != crdt.ClaimFailed {
		t.Errorf("WithoutStale changed a failed claim to %+v", got[0])
	}
}

func TestStatusSaysThatNoNodeOffersAGPU(t *testing.T) {
	w, s := plantest.World3()
	s.GPU = "H100:1"
	if code, got := explain.ShortageReason(w, s, "no node"); code != codes.NoNode || !strings.HasPrefix(got, "no node offers a GPU") {
		t.Errorf("got %s: %s", code, got)
	}
	w.Nodes[0].GPU = "B200:1"
	if _, got := explain.ShortageReason(w, s, "no node"); !strings.Contains(got, `wanted "H100:1"`) || !strings.Contains(got, "offers no GPU") {
		t.Errorf("with another model: %s", got)
	}
}

// A claim's code decides. Its text may be reworded, or look like another reason.
func TestStatusFollowsCodesNotTexts(t *testing.T) {
	for _, c := range []struct {
		code codes.Code
		text string
		word string
		want codes.Code
	}{
		{codes.ChangeRefused, "no room for that", explain.Failure, codes.ChangeRefused},
		{"", plan.ReasonChangeRefused + "no room", explain.Failure, codes.ChangeRefused}, // the text implies the code
		{codes.Other, plan.ReasonChangeRefused + "says the app", explain.Pending, codes.AwaitsRollout},
	} {
		w, s := plantest.World3()
		old := plantest.ClaimOf(1, 0, crdt.ClaimRunning, true)
		old.SpecGeneration--
		old.SetReason(codes.Why{Code: c.code}, c.text)
		w.Claims["web"] = []crdt.Claim{old, plantest.ClaimOf(2, 1, crdt.ClaimRunning, true)}
		if word, reason, code := explain.StatusWithCode(w, s); word != c.word || code != c.want {
			t.Errorf("%q %q: %s %s { %s }, want %s %s", c.code, c.text, word, code, reason, c.word, c.want)
		}
	}
}

func TestVotersThatCannotKeepTheKeyAreReported(t *testing.T) {
	w, s := plantest.ConfidentialWorld()
	plantest.AddCopies(&w, s)
	if w.Nodes[2].Labels = nil; explain.VotersWithoutKeys(w, s) != "" {
		t.Errorf("two of three suffice, but: %+v", explain.VotersWithoutKeys(w, s))
	}
	if w.Nodes[3].Labels = nil; !strings.Contains(explain.VotersWithoutKeys(w, s), "only 1 of its 3 voters") {
		t.Errorf("one of three: %+v", explain.VotersWithoutKeys(w, s))
	}
}

// The status on a side that sees too few voters says so.
func TestStatusOfTheMinority(t *testing.T) {
	c := plantest.NewCluster(3)
	c.ShipWithContract(appspec.PartitionStopMinority, "web", 1, 1, 2, 3)
	c.Run(10 * time.Second)
	c.Split([]int{1}, []int{2, 3})
	c.Run(60 * time.Second)
	s := c.Specs["web"]
	for id, want := range map[int]string{1: "PENDING this side of the partition sees 1 of 3 voters, too few to run it here; it runs on the side with the majority, if there is one", 2: "SUCCESS "} {
		word, reason := explain.Status(c.World(c.Node(id)), &s)
		if got := word + " " + reason; got != want {
			t.Errorf("on n%d: %s, want %s", id, got, want)
		}
	}
}

func TestStatusNamesTheQuota(t *testing.T) {
	running := crdt.ClaimRunning
	older := plantest.ClaimOf(1, 0, running, true)
	older.SpecGeneration = 2
	for _, tc := range []struct {
		name    string
		quota   stmt.Quota
		claims  []crdt.Claim
		counts  explain.ReplicaCounts // wanted, ready, over quota
		holders int                   // of the pack: the nodes of replicas, and a spare unless all replicas are over the quota
		word    string
		reason  string
	}{
		{"all over", stmt.Quota{Memory: 1 << 20}, nil, explain.ReplicaCounts{2, 0, 2}, 0, explain.Failure, "replica 0 is over its owner's quota: 1 MiB of memory allowed"},
		{"one over", stmt.Quota{Replicas: 1}, []crdt.Claim{plantest.ClaimOf(1, 0, running, true)}, explain.ReplicaCounts{2, 1, 1}, 2, explain.Success, "1 of 2 replicas ready: replica 1 is over its owner's quota: 1 replica allowed"},
		{"one replica is fetching", stmt.Quota{CPUs: 1}, []crdt.Claim{plantest.ClaimOf(1, 0, crdt.ClaimFetching, false)}, explain.ReplicaCounts{2, 0, 1}, 2, explain.Pending, "replica 0 is fetching"},
		{"a change", stmt.Quota{Disk: 1 << 20}, []crdt.Claim{older}, explain.ReplicaCounts{2, 1, 1}, 1, explain.Failure, "the change cannot be rolled out: replica 0 is over its owner's quota: 1 MiB of disk allowed"},
		{"no bound", stmt.Quota{}, []crdt.Claim{plantest.ClaimOf(1, 0, running, true), plantest.ClaimOf(2, 1, running, true)}, explain.ReplicaCounts{2, 2, 0}, 3, explain.Success, ""},
	} {
		w, s := plantest.World3()
		w.Claims["web"] = tc.claims
		w.Quota = func(stmt.Key) (stmt.Quota, bool) { return tc.quota, true }
		word, reason := explain.Status(w, s)
		if word != tc.word || !strings.Contains(reason, tc.reason) {
			t.Errorf("%s: %s { %s }, want %s { %s }", tc.name, word, reason, tc.word, tc.reason)
		}
		if got := explain.CountReplicas(w); got != tc.counts {
			t.Errorf("%s: counts %+v, want %+v", tc.name, got, tc.counts)
		}
		if got := w.WantedHolders("p1"); got != tc.holders {
			t.Errorf("%s: WantedHolders returned %d, want %d", tc.name, got, tc.holders)
		}
	}
}

func TestTheQuotaHidesNoOtherCause(t *testing.T) {
	for cause, trouble := range map[string]func(*world.World){
		"replica 1 has no node, and no other node is eligible: ": func(w *world.World) {
			w.Dead = map[stmt.Key]time.Duration{w.Nodes[1].Key: 1}
			w.Nodes[2].Total.Disk = 1
		},
		"replica 1 is unhealthy": func(w *world.World) { w.Claims["web"][1] = plantest.ClaimOf(2, 1, crdt.ClaimUnhealthy, false) },
	} {
		w, s := plantest.World3()
		s.Replicas = 3
		w.Claims["web"] = []crdt.Claim{plantest.ClaimOf(1, 0, crdt.ClaimRunning, true), plantest.ClaimOf(2, 1, crdt.ClaimRunning, true)}
		w.Quota = func(stmt.Key) (stmt.Quota, bool) { return stmt.Quota{Replicas: 2}, true }
		trouble(&w)
		if _, reason := explain.Status(w, s); !strings.Contains(reason, cause) || !strings.Contains(reason, "replica 2 is over its owner's quota") {
			t.Errorf("the status is %q, want the quota and %q", reason, cause)
		}
	}
}
