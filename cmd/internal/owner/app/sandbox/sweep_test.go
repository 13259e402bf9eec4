package sandbox

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// tell gives a node the owner's statements that another has.
func tell(t *testing.T, from, to *clienttest.Node) {
	t.Helper()
	_, err := to.State.Submit(t.Context(), from.State.OwnerStatements(stmt.KeyOf(clienttest.OwnerKey))...)
	must(t, err)
}

func TestANodeThatIsBehindEndsNoSandbox(t *testing.T) {
	for name, change := range map[string]func(*appspec.Spec){
		"a pause":          func(s *appspec.Spec) { s.Paused = true },
		"form stop":        func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped },
		"a longer timeout": func(s *appspec.Spec) { f := s.Fence; f.Expires += 7200; s.SetFence(f) },
	} {
		t.Run(name, func(t *testing.T) {
			behind, ctx := clienttest.NewNode(t), t.Context()
			ahead, c := behind.AddPeer(), behind.Dial()
			s := addSandbox(t, c, "box", Record{Started: time.Now()}, -time.Minute, nil)
			tell(t, behind, ahead)
			must(t, edit.Spec(ctx, ahead.Dial(), s.instance, change))
			for _, isDead := range []bool{false, true} {
				if isDead {
					behind.Dead.Store(ahead.Key, true)
				}
				must(t, Sweep(ctx, c))
				if len(behind.Instances()) != 1 {
					t.Fatalf("the sandbox was deleted; the other node is dead: %t", isDead)
				}
				if _, err := Find(ctx, c, s.ID); !client.IsSilence(err) {
					t.Errorf("Find gives %v; the other node is dead: %t", err, isDead)
				}
			}
		})
	}
}

func TestInAnOpenNetworkOnlyAConfiguredPeerDelaysADeletion(t *testing.T) {
	n := clienttest.NewNode(t)
	other := n.AddPeer()
	n.IsPrivate.Store(false)
	n.Dead.Store(other.Key, true)
	c := n.Dial(func(cfg *client.Config) { cfg.Route.Peers = other.Addrs })
	addSandbox(t, c, "box", Record{Started: time.Now()}, -time.Minute, nil)
	must(t, Sweep(t.Context(), c))
	if len(n.Instances()) != 1 {
		t.Error("the sandbox was deleted while a configured peer is dead")
	}
	must(t, Sweep(t.Context(), n.Dial()))
	if len(n.Instances()) != 0 {
		t.Error("a stranger's dead node delays the deletion")
	}
}

func TestAnUnknownSandboxIsGoneOnlyIfOtherNodesAgree(t *testing.T) {
	behind, ctx := clienttest.NewNode(t), t.Context()
	ahead, c := behind.AddPeer(), behind.Dial()
	other := ahead.Dial()
	s := addSandbox(t, other, "box", Record{Started: time.Now()}, time.Hour, nil)
	if _, err := Find(ctx, c, s.ID); !client.IsSilence(err) {
		t.Errorf("a sandbox that only the other node has gives %v", err)
	}
	if _, err := Find(ctx, c, strings.Repeat("a", 32)); !errors.Is(err, ErrNotFound) {
		t.Errorf("a sandbox that no node has gives %v", err)
	}
	must(t, s.Kill(ctx, other))
	tell(t, ahead, behind)
	behind.Dead.Store(ahead.Key, true)
	if _, err := Find(ctx, c, s.ID); !errors.Is(err, ErrNotFound) {
		t.Errorf("a killed sandbox gives %v", err)
	}
}

func TestADeadNodeDelaysOnlyTheSandboxesThatItMayKnow(t *testing.T) {
	n, ctx := clienttest.NewNode(t), t.Context()
	other, c := n.AddPeer(), n.Dial()
	addSandbox(t, c, "earlier", Record{Started: time.Now()}, -time.Minute, nil)
	n.Dead.Store(other.Key, true)
	must(t, Sweep(ctx, c))
	later := addSandbox(t, c, "later", Record{Started: time.Now()}, -time.Minute, nil)
	client.State[nodeWatch](c).recordCreation(later.ID)
	must(t, Sweep(ctx, c))
	if len(n.Instances()) != 1 || n.Instances()[0].Name != "earlier" {
		t.Errorf("while a node is dead, these stay: %+v", n.Instances())
	}
	n.Dead.Delete(other.Key)
	must(t, Sweep(ctx, c))
	if len(n.Instances()) != 0 {
		t.Errorf("after the node's return, these stay: %+v", n.Instances())
	}
}

func TestWitnessesOfASandbox(t *testing.T) {
	type sweep struct {
		after time.Duration
		a, b  string // the verdicts on two nodes
	}
	minutes := func(n int, a, b string) (all []sweep) {
		for range 2 * n {
			all = append(all, sweep{30 * time.Second, a, b})
		}
		return all
	}
	for name, tc := range map[string]struct {
		sweeps     []sweep // the sandbox is created after the first, and ends at once
		live, dead int
	}{
		"all are alive":                         {minutes(1, "alive", "alive"), 2, 0},
		"all have long been alive":              {minutes(3, "alive", "alive"), 0, 0},
		"one has just returned":                 {append(minutes(3, "alive", "dead"), sweep{time.Second, "alive", "alive"}), 1, 0},
		"one was dead before":                   {minutes(3, "alive", "dead"), 0, 0},
		"one dies later":                        {[]sweep{{0, "alive", "alive"}, {time.Second, "alive", "dead"}}, 1, 1},
		"one returns, and may have met another": {[]sweep{{0, "dead", "dead"}, {time.Second, "alive", "dead"}}, 1, 1},
		"the front end has slept":               {[]sweep{{0, "alive", "dead"}, {time.Hour, "alive", "dead"}}, 1, 1},
	} {
		now, w := time.Now(), &nodeWatch{}
		s := Sandbox{ID: "box"}
		s.setTimeout(0)
		for at, step := range tc.sweeps {
			now = now.Add(step.after)
			w.record(now, []api.Node{{Key: stmt.Key{1}, Live: step.a}, {Key: stmt.Key{2}, Live: step.b}}, []Sandbox{s})
			if at == 0 {
				w.recordCreation(s.ID)
			}
		}
		if live, dead := w.listWitnesses(s); len(live) != tc.live || len(dead) != tc.dead {
			t.Errorf("%s: %d live and %d dead witnesses, want %d and %d", name, len(live), len(dead), tc.live, tc.dead)
		}
	}
}
