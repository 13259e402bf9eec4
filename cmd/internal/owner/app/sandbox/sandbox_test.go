package sandbox

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/sandboxwire"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// addSandbox signs a sandbox. spoil may be nil, and changes it after its record is sealed.
func addSandbox(t *testing.T, c *client.Client, name string, r Record, timeout time.Duration, spoil func(*appspec.Spec)) Sandbox {
	t.Helper()
	s := Sandbox{Record: r,
		Name: name, Replicas: 1,
		Pack: clienttest.SomePack, VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30,
		Phase:  appspec.PhaseRunning,
		Labels: map[string]string{nodelabel.Tasks: nodelabel.TasksRun}}
	s.SetFence(fence.Closed)
	s.setEgress(fence.None)
	s.setTimeout(timeout)
	must(t, s.sealRecord(c))
	if spoil != nil {
		spoil(&s.Spec)
	}
	au, err := c.LoadAuthor(t.Context())
	must(t, err)
	id, statements, err := au.Create(s.Spec)
	must(t, err)
	_, err = c.API().Submit(t.Context(), statements)
	must(t, err)
	s.instance, err = c.API().Instance(t.Context(), id)
	must(t, err)
	s.ID = id
	return s
}

func TestNoVerbTouchesAnotherInstance(t *testing.T) {
	n, ctx := clienttest.NewNode(t), t.Context()
	c := n.Dial()
	for name, spoil := range map[string]func(*appspec.Spec){
		"no-record":     func(s *appspec.Spec) { s.Unknown = nil },
		"no-label":      func(s *appspec.Spec) { delete(s.Labels, nodelabel.Tasks) },
		"copied-record": func(s *appspec.Spec) { s.Name += "-2" },
		"builder":       func(s *appspec.Spec) { s.Env = map[string]string{guestwire.TaskVariable: "x"} },
		"volumes":       func(s *appspec.Spec) { s.Labels[nodelabel.Volumes] = nodelabel.VolumesKept },
	} {
		addSandbox(t, c, name+"-expired", Record{Started: time.Now()}, -time.Hour, spoil)
		s := addSandbox(t, c, name, Record{Started: time.Now()}, time.Hour, spoil)
		before := fmt.Sprint(n.Instances())
		_, err := Find(ctx, c, s.ID)
		for verb, err := range []error{err, s.SetTimeout(ctx, c, 0), s.SetEgress(ctx, c, fence.Any), s.Pause(ctx, c, true), s.connect(ctx, c, 0, nil), s.Kill(ctx, c)} {
			if !errors.Is(err, ErrNotFound) {
				t.Errorf("%s: verb %d gives %v", name, verb, err)
			}
		}
		must(t, Sweep(ctx, c))
		if fmt.Sprint(n.Instances()) != before {
			t.Errorf("%s: an instance has changed", name)
		}
	}
}

func TestSweepDeletesOnlyWhatHasEnded(t *testing.T) {
	n, ctx, used := clienttest.NewNode(t), t.Context(), Record{Started: time.Now()}
	c := n.Dial()
	addSandbox(t, c, "running", used, time.Hour, nil)
	addSandbox(t, c, "spare", Record{}, time.Hour, nil)
	addSandbox(t, c, "old-spare", Record{}, -time.Hour, nil)
	addSandbox(t, c, "pauses", Record{Started: time.Now(), AutoPause: true}, -time.Hour, nil)
	addSandbox(t, c, "stopped", used, -time.Hour, func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped })
	ended := addSandbox(t, c, "ended", used, -time.Hour, nil)
	if err := ended.SetTimeout(ctx, c, time.Hour); !errors.Is(err, ErrNotFound) {
		t.Errorf("a new timeout after the end gives %v", err)
	}
	must(t, Sweep(ctx, c))
	all, err := listAll(ctx, c)
	must(t, err)
	got := lists.Map(all, func(s Sandbox) string {
		return fmt.Sprintf("%s visible=%t paused=%t ends=%t", s.Name, s.isVisible(), s.IsPaused(), !s.End().IsZero())
	})
	want := []string{
		"pauses visible=true paused=true ends=false", "running visible=true paused=false ends=true",
		"spare visible=false paused=false ends=true", "stopped visible=true paused=true ends=false",
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestFailedResumeLeavesTheSandboxPaused(t *testing.T) {
	c := clienttest.NewNode(t).Dial()
	s := addSandbox(t, c, "box", Record{Started: time.Now()}, time.Hour, nil)
	must(t, s.Pause(t.Context(), c, false))
	ctx, cancel := context.WithTimeout(t.Context(), time.Second) // no node starts it
	defer cancel()
	if s.connect(ctx, c, 0, nil) == nil {
		t.Error("the sandbox has resumed without a VM")
	}
	if s, err := Find(t.Context(), c, s.ID); err != nil || !s.IsPaused() || !s.End().IsZero() {
		t.Errorf("paused: %t, end: %v, error: %v", s.IsPaused(), s.End(), err)
	}
}

// A resume can come before the sweep has paused the sandbox, or before its node has stopped the VM.
func TestAnEarlyResumeKeepsNoMemoryThatWasToBeDropped(t *testing.T) {
	for name, tc := range map[string]struct {
		dropMemory, swept bool
		restarts          uint64
	}{
		"before the sweep":          {dropMemory: true, restarts: 1},
		"after the sweep":           {dropMemory: true, swept: true, restarts: 1},
		"with memory, before sweep": {},
		"with memory, after sweep":  {swept: true},
	} {
		t.Run(name, func(t *testing.T) {
			n := clienttest.NewNode(t)
			c := n.Dial()
			s := addSandbox(t, c, "box", Record{Started: time.Now(), AutoPause: true, DropMemory: tc.dropMemory}, -2*time.Second, nil)
			if tc.swept {
				must(t, Sweep(t.Context(), c))
			}
			ctx, cancel := context.WithCancel(t.Context())
			ended := make(chan error, 1)
			go func() { ended <- s.connect(ctx, c, time.Hour, nil) }() // no node carries it out
			testwait.Until(t, time.Minute, "the resume to be signed", func() bool {
				spec := n.Instances()[0]
				return spec.Phase == appspec.PhaseRunning && !spec.Paused && spec.Fence.Expires == 0
			})
			if got := n.Instances()[0].Restart; got != tc.restarts {
				t.Errorf("the VM restarts %d times, want %d", got, tc.restarts)
			}
			cancel()
			if <-ended == nil {
				t.Error("the sandbox has resumed without a VM")
			}
		})
	}
}

func TestOnlyASandboxThatHasEndedIsSaidToBeGone(t *testing.T) {
	n, ctx := clienttest.NewNode(t), t.Context()
	c := n.Dial()
	s := addSandbox(t, c, "box", Record{Started: time.Now()}, time.Hour, nil)
	n.RunReplica(s.ID)
	n.Dead.Store(stmt.KeyOf(clienttest.NodeKey), true)
	s, err := Find(ctx, c, s.ID)
	must(t, err)
	call := func() error { return s.Call(ctx, c, sandboxwire.Call{Op: sandboxwire.Commands}, nil, nil) }
	if err := call(); !sandboxwire.Unreachable.IsCodeOf(err) || !strings.Contains(err.Error(), "may return") {
		t.Errorf("with a dead node, a call gives %v", err)
	}
	must(t, s.change(ctx, c, func(s *Sandbox) error { s.setPaused(true); return nil }))
	if err := call(); !errors.Is(err, ErrPaused) {
		t.Errorf("after a pause, a call gives %v", err)
	}
	must(t, s.Kill(ctx, c))
	if err := call(); !errors.Is(err, ErrNotFound) {
		t.Errorf("after a kill, a call gives %v", err)
	}
}

func TestEgressStaysWithinTheOwnersLimit(t *testing.T) {
	n := clienttest.NewNode(t)
	c := n.Dial()
	s := addSandbox(t, c, "box", Record{Started: time.Now(), Limit: "*.allowed.test"}, time.Hour, nil)
	for asked, want := range map[fence.Egress]fence.Egress{fence.Any: "*.allowed.test", "a.allowed.test,other.test": "a.allowed.test", "other.test": fence.None} {
		must(t, s.SetEgress(t.Context(), c, asked))
		if got := n.Instances()[0].Fence; got.Egress != want || !got.Isolated {
			t.Errorf("%q gives %+v", asked, got)
		}
	}
	must(t, s.change(t.Context(), c, func(s *Sandbox) error {
		s.Fence = fence.Change{Egress: new(fence.None)}.Apply(s.Fence, 0)
		return nil
	}))
	for range 2 {
		must(t, s.SetEgress(t.Context(), c, fence.Any))
		if n.Instances()[0].Fence.Egress != fence.None {
			t.Error("a program has undone its owner's --egress none")
		}
	}
}

func TestTemplateIsAPackWithoutItsAppAndNeverAFolder(t *testing.T) {
	c, p, dir := clienttest.NewNode(t).Dial(), &Pool{}, t.TempDir()
	id, err := p.findTemplate(t.Context(), c, clienttest.PutDatabase(t, c, "files", "").String())
	must(t, err)
	must(t, c.WithStore(t.Context(), func(s *store.Store) error {
		root, err := s.Pack(t.Context(), id)
		if err == nil && len(root.Run.Volumes)+len(root.Run.Entrypoint) > 0 {
			t.Errorf("the sandbox's pack has %+v", root.Run)
		}
		return err
	}))
	t.Chdir(dir)
	must(t, os.Mkdir("looks:like-an-image", 0o700))
	for _, name := range []string{dir, ".", "-", "looks:like-an-image"} {
		if _, err := p.findTemplate(t.Context(), c, name); !strings.HasPrefix(fmt.Sprint(err), "no pack") {
			t.Errorf("%s gives %v", name, err)
		}
	}
}

func TestPauseEndsWhenAResumeOvertakesIt(t *testing.T) {
	n := clienttest.NewNode(t)
	c, other := n.Dial(), n.Dial()
	s := addSandbox(t, c, "box", Record{Started: time.Now()}, time.Hour, nil)
	same, ended := s, make(chan error, 1)
	go func() { ended <- s.Pause(t.Context(), c, true) }() // no node carries it out
	testwait.Until(t, time.Minute, "the pause to be signed", func() bool { return n.Instances()[0].Paused })
	must(t, same.change(t.Context(), other, func(s *Sandbox) error { s.Paused = false; return nil }))
	if err := <-ended; !strings.Contains(fmt.Sprint(err), "another call") || n.Instances()[0].Paused {
		t.Errorf("the pause gives %v", err)
	}
}

func TestSpareGivesWayToASandboxWithoutRoom(t *testing.T) {
	n := clienttest.NewNode(t)
	c := n.Dial()
	p := &Pool{cfg: Config{Swarm: c, Spares: 1}, spares: make(chan *spare, 1)}
	idle := &spare{Sandbox: addSandbox(t, c, "spare", Record{}, time.Hour, nil), started: make(chan struct{}), cancel: func() {}}
	close(idle.started)
	p.spares <- idle
	s := addSandbox(t, c, "box", Record{Started: time.Now()}, time.Hour, nil)
	n.StatusWord.Store(api.StatusFailure) // no node takes it
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- p.Connect(ctx, c, &s, time.Minute) }()
	testwait.Until(t, time.Minute, "the spare's deletion", func() bool { return len(n.Instances()) == 1 })
	cancel()
	if <-ended == nil || n.Instances()[0].Name != "box" || p.cramped.Load() != 0 {
		t.Errorf("%s is left, and %d requests keep new spares away", n.Instances()[0].Name, p.cramped.Load())
	}
}

func TestADeletionWaitsWhileManyOthersSign(t *testing.T) {
	n := clienttest.NewNode(t)
	c := n.Dial()
	s := addSandbox(t, c, "box", Record{}, time.Hour, func(*appspec.Spec) {})
	var release func()
	for range maxSigners {
		var err error
		release, err = awaitSigningSlot(t.Context(), c)
		must(t, err)
	}
	brief, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if err := s.Kill(brief, c); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("without a slot: %v", err)
	}
	release()
	must(t, s.Kill(t.Context(), c))
	if left := n.Instances(); len(left) != 0 {
		t.Errorf("left: %v", left)
	}
}

func TestOnlyTheOwnerMakesAnAppATemplate(t *testing.T) {
	c := clienttest.NewNode(t).Dial()
	pack := clienttest.PutPack(t, c, "code")
	shiptest.Apply(t, c, ship.Request{Pack: pack, Name: "shop"})
	if _, err := new(Pool).findTemplate(t.Context(), c, pack.String()); client.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("a program names the pack of an app: %v", err)
	}
	_, err := (&Pool{cfg: Config{Template: pack.String()}}).findTemplate(t.Context(), c, DefaultTemplate)
	must(t, err)
}
