package doctor

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/replicas/reconcile"
	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/golden"
)

func TestDoctorFindingsAndFixes(t *testing.T) {
	key := func(n byte) stmt.Key { return stmt.Key{n} }
	clocks := func(skews ...time.Duration) (out []peerReport) {
		for i, s := range skews {
			out = append(out, peerReport{peer: key(byte(i + 1)), skew: s})
		}
		return out
	}
	down := map[stmt.Key]time.Duration{key(8): 0, key(9): 0}
	sees := func(alive ...byte) []peerReport {
		w := peerReport{peer: key(1), live: map[stmt.Key]bool{}}
		for _, n := range alive {
			w.live[key(n)] = true
		}
		return []peerReport{{peer: key(2)}, w}
	}
	vote := func(name string, voters, dead, gone byte) explain.VoterHealth {
		e := explain.VoterHealth{Spec: &appspec.Spec{ID: strings.Repeat(name, 40), Name: name, Partition: appspec.PartitionFence}}
		for n := range voters {
			switch k := key(n + 1); {
			case n < dead:
				e.Dead = append(e.Dead, k)
			case n < dead+gone:
				e.Gone = append(e.Gone, k)
			}
			e.Spec.Voters = append(e.Spec.Voters, key(n+1))
		}
		return e
	}
	votes := func(list ...explain.VoterHealth) []explain.VoterHealth { return list }
	lines := func(list ...reconcile.Link) map[stmt.Key]reconcile.Link {
		out := map[stmt.Key]reconcile.Link{}
		for i, l := range list {
			out[key(byte(i+1))] = l
		}
		return out
	}
	alive := func(stmt.Key) bool { return true }
	const m = time.Minute
	noon, show := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC), stmt.Key.String
	hosts := []string{"/ip4/192.0.2.1/tcp/51820/p2p/12D3Koo"}
	var all strings.Builder
	for _, tt := range []struct {
		name  string
		check api.Check
	}{
		{"no peer's clock", clockCheck(nil, noon, show)},
		{"clocks agree", clockCheck(clocks(time.Second, -29*time.Second), noon, show)},
		{"one clock is ahead", clockCheck(clocks(0, 90*time.Second, 0), noon, show)},
		{"one clock is behind", clockCheck(clocks(0, -2*time.Hour, 0), noon, show)},
		{"the only peer's clock", clockCheck(clocks(m), noon, show)},
		{"this clock is wrong", clockCheck(clocks(m, 61*time.Second, 0), noon, show)},
		{"this clock is a day ahead", clockCheck(clocks(-24*time.Hour, -24*time.Hour, -24*time.Hour), noon, show)},
		{"the only peer's clock is a day off", clockCheck(clocks(24*time.Hour), noon, show)},
		{"synchronised", stateCheck(statesync.LogWhole, false, 0, 1)},
		{"a start", stateCheck(statesync.LogAbsent, false, 3*time.Second, 1)},
		{"no peer to synchronise with", stateCheck(statesync.LogWhole, false, 5*m, 1)},
		{"the state was lost", stateCheck(statesync.LogCut, true, 5*m, 1)},
		{"the log was cut", stateCheck(statesync.LogCut, false, 0, 1)},
		{"a new network", peersCheck(connectivity{uptime: time.Second})},
		{"connected", peersCheck(connectivity{peers: 1, others: 4, uptime: m})},
		{"no answer yet", peersCheck(connectivity{others: 4, uptime: 3 * time.Second})},
		{"cut off", peersCheck(connectivity{others: 4, uptime: m})},
		{"no node of the ticket answers", peersCheck(connectivity{bootstrap: hosts, uptime: m})},
		{"no node of the ticket ever answered", peersCheck(connectivity{bootstrap: hosts, joining: true, uptime: m})},
		{"deciding without peers", stateCheck(statesync.LogWhole, false, 0, 0)},
		{"removed from the network", peersCheck(connectivity{problem: "this node was removed", fix: "join again", peers: 1})},
		{"peers report the removal", peersCheck(connectivity{others: 4, bootstrap: hosts, refusedAsNonMember: true, uptime: time.Second})},
		{"not compared yet", syncCheck(statesync.Lag{Last: -1}, 2, 3*time.Second)},
		{"views agree", syncCheck(statesync.Lag{Peers: 3, Last: 12 * time.Second}, 2, time.Hour)},
		{"alone", syncCheck(statesync.Lag{Last: -1}, 0, time.Hour)},
		{"never compared", syncCheck(statesync.Lag{Last: -1}, 2, time.Hour)},
		{"not compared for long", syncCheck(statesync.Lag{Peers: 2, Last: 20 * m}, 2, time.Hour)},
		{"views differ", syncCheck(statesync.Lag{Peers: 5, Differ: 2, For: 7 * m, Last: time.Second}, 5, time.Hour)},
		{"the disk fails", syncCheck(statesync.Lag{Peers: 5, Behind: true, Last: time.Second}, 5, time.Hour)},
		{"everybody answers", reachabilityCheck(nil, 9, nil, show)},
		{"nodes are down", reachabilityCheck(down, 9, sees(), show)},
		{"nodes are down for this node alone", reachabilityCheck(down, 9, sees(7, 9), show)},
		{"a node that answers again", reachabilityCheck(map[stmt.Key]time.Duration{key(1): 0}, 9, sees(1), show)},
		{"good links", linksCheck(lines(reconcile.Link{Probes: 16, Lost: 1}, reconcile.Link{Probes: 2, Lost: 2}), alive, show)},
		{"a cut link", linksCheck(lines(reconcile.Link{Probes: 16}, reconcile.Link{Probes: 16, Lost: 9, Cut: true}), alive, show)},
		{"a bad link", linksCheck(lines(reconcile.Link{Probes: 16}, reconcile.Link{Probes: 16, Lost: 3, Slow: 8}), alive, show)},
		{"links to dead nodes", linksCheck(lines(reconcile.Link{Probes: 16, Lost: 16, Cut: true}), func(stmt.Key) bool { return false }, show)},
		{"only bad links", linksCheck(lines(reconcile.Link{Probes: 16, Lost: 5}, reconcile.Link{Probes: 9, Slow: 8}, reconcile.Link{Probes: 9, Lost: 4, Cut: true}), alive, show)},
		{"room", diskCheck("disk", "/data", "fix", 40<<30, nil)},
		{"little room", diskCheck("disk", "/data", "fix", 1<<30, nil)},
		{"no room", diskCheck("disk", "/data", "fix", 1<<20, nil)},
		{"no inodes", inodesCheck("disk", "/data", 65536)},
		{"no disk", diskCheck("disk", "/data", "fix", 0, errors.New("input/output error"))},
		{"all voters answer", votersCheck(votes(vote("a", 3, 0, 0), vote("b", 1, 0, 0)), show)},
		{"a voter is dead", votersCheck(votes(vote("a", 3, 0, 0), vote("b", 3, 1, 0)), show)},
		{"a voter is gone", votersCheck(votes(vote("b", 5, 0, 1)), show)},
		{"no majority is left", votersCheck(votes(vote("a", 7, 3, 0), vote("b", 3, 1, 1), vote("c", 5, 0, 1)), show)},
		{"many voters are dead", votersCheck(votes(vote("a", 7, 5, 0), vote("b", 3, 2, 0)), show)},
		{"a voter cannot write", votersCheck(votes(explain.VoterHealth{
			Spec: &appspec.Spec{
				ID:   "a",
				Name: "a", Voters: []stmt.Key{key(1), key(2), key(3)},
				Partition: appspec.PartitionFence,
			}, Full: []stmt.Key{key(2)},
		}), show)},
		{"no voters", votersCheck(votes(vote("a", 0, 0, 0)), show)},
		{"an owner is over its quota", quotaCheck([]world.Overrun{{Owner: key(3), Over: 2, All: 5, Why: "over its owner's quota: 3 replicas allowed"}})},
		{"owners are over their quotas", quotaCheck([]world.Overrun{{Owner: key(3), Over: 1, All: 1, Why: "a"}, {Owner: key(4), Over: 2, All: 2, Why: "b"}})},
		{"an owner is closed", closedOwnersCheck([]stmt.Key{key(5)})},
		{"owners are closed", closedOwnersCheck([]stmt.Key{key(5), key(6), key(7)})},
	} {
		fmt.Fprintf(&all, "== %s\n%s %s: %s\n", tt.name, tt.check.State, tt.check.Name, tt.check.Detail)
		if tt.check.Fix != "" {
			fmt.Fprintf(&all, "fix: %s\n", tt.check.Fix)
		}
		if tt.check.State != "ok" && tt.check.Fix == "" {
			t.Errorf("%s: the check suggests no fix", tt.name)
		}
	}
	golden.Check(t, "testdata/doctor.txt", all.String())
}

// The checks of owners' statements appear only when they apply, and never fail.
func TestDoctorChecksOwners(t *testing.T) {
	self, owner := stmt.Key{1}, stmt.Key{2}
	quota := stmt.Quota{}
	w := world.World{Nodes: []crdt.Node{{Key: self}}, Quota: func(stmt.Key) (stmt.Quota, bool) { return quota, true }}
	names := func(closed ...stmt.Key) (out []string) {
		for _, c := range swarmChecks(w, closed, stmt.Key.Short) {
			out = append(out, c.Name+" "+c.State)
			if c.State == "fail" {
				t.Errorf("%+v", c)
			}
		}
		return out
	}
	is := func(got []string, want ...string) {
		t.Helper()
		if !slices.Equal(got, want) {
			t.Errorf("%q, want %q", got, want)
		}
	}
	is(names())
	w.Instances = []appspec.Spec{{ID: "a", Owner: owner, Replicas: 2, Phase: appspec.PhaseRunning}}
	is(names())
	w.Instances[0].Partition, w.Instances[0].Voters = appspec.PartitionStopMinority, []stmt.Key{self}
	is(names(), "voters ok")
	w.Instances[0].Voters, quota.Replicas = []stmt.Key{owner}, 1
	is(names(owner), "voters warn", "quotas warn", "closed owners warn")
}

// The check prefers this node's equivocation over those of others.
func TestDoctorNamesEquivocators(t *testing.T) {
	self, other, owner := stmt.Key{1}, stmt.Key{2}, stmt.Key{3}
	found := time.Unix(1e9, 0)
	mine := crdt.Equivocation{Author: self, Kind: stmt.KindClaim, Epoch: 4, Seq: 2, FoundAt: found}
	theirs := crdt.Equivocation{Author: other, Kind: stmt.KindNode, Epoch: 4, Seq: 2}
	spec := crdt.Equivocation{Author: owner, Kind: stmt.KindSpec, Epoch: 1, Seq: 2}
	for _, tt := range []struct {
		list  []crdt.Equivocation
		ago   time.Duration
		who   stmt.Key
		state string
		fix   string
	}{
		{[]crdt.Equivocation{spec, theirs, mine}, 0, self, "fail", "--data"},
		{[]crdt.Equivocation{spec, theirs, mine}, time.Hour, self, "warn", "there is nothing left to do"},
		{[]crdt.Equivocation{spec, theirs}, 0, other, "warn", "form node forget"},
		{[]crdt.Equivocation{spec}, 0, owner, "warn", "form update"},
	} {
		c := equivocationCheck(tt.list, self, found.Add(tt.ago), stmt.Key.String)
		if c.State != tt.state || !strings.Contains(c.Detail, tt.who.String()) || !strings.Contains(c.Fix, tt.fix) {
			t.Errorf("%+v", c)
		}
	}
}

func TestDoctorMissesTheDataDirectory(t *testing.T) {
	got := diskChecks(filepath.Join(t.TempDir(), "deleted"))
	if len(got) != 1 || got[0].State != "fail" || !strings.Contains(got[0].Detail, "is gone") {
		t.Errorf("%+v", got)
	}
}

// A node that waits for its lost state reports that, with a fix.
func TestStateCheck(t *testing.T) {
	for name, tc := range map[string]struct {
		log   string // before the start
		state string
		word  string // expected in the detail
	}{
		"first start, not synchronised": {"", "warn", "makes no decisions"},
		"damaged":                       {"formation/log/1\n" + strings.Repeat("x", 64), "warn", "damaged"},
	} {
		dir := t.TempDir()
		if tc.log != "" {
			nodetest.WriteFile(t, filepath.Join(dir, "state.log"), []byte(tc.log), 0o600)
		}
		r, err := statesync.Open(statesync.ReplicaConfig{Dir: dir, Key: ed25519.NewKeyFromSeed(make([]byte, 32)), Network: stmt.NewNetworkID("t", stmt.Key{}), Engine: crdt.NewModel()})
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if c := stateCheck(r.Recovered(), r.HasLostState(), time.Hour, 1); c.State != tc.state || !strings.Contains(c.Detail, tc.word) || c.Fix == "" {
			t.Errorf("%s: %+v", name, c)
		}
		if err := r.Close(); err != nil {
			t.Error(err)
		}
	}
}

func TestSplitWarningKeepsParenthesesWhole(t *testing.T) {
	for _, c := range []struct{ warning, detail, fix string }{
		{"slow: TCG (/dev/kvm is closed; chmod 660 /dev/kvm)", "slow: TCG (/dev/kvm is closed)", "chmod 660 /dev/kvm"},
		{"slow: TCG (no /dev/kvm)", "slow: TCG (no /dev/kvm)", ""},
		{"qemu (runs VMs) is missing; install it (as root)", "qemu (runs VMs) is missing", "install it (as root)"},
	} {
		if detail, fix := api.SplitWarning(c.warning); detail != c.detail || fix != c.fix {
			t.Errorf("%q: detail %q, fix %q", c.warning, detail, fix)
		}
	}
}
