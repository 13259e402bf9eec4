package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/owner/app/tasks"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/p2p"
)

// taskHome has a stopped instance web with a secret. Its node starts every task at once.
type taskHome struct {
	*home
	web string

	mu  sync.Mutex
	ran []ranTask
	// rival, if set, is called once after a submission.
	rival func()
}

// ranTask is a command that reached a guest, and the state at that moment.
type ranTask struct {
	guestwire.ExecRequest
	spec    appspec.Spec
	secrets []crdt.Secret
}

func newTaskHome(t *testing.T) *taskHome {
	h := &taskHome{home: newHome(t)}
	h.isPackLost.Store(true)
	d := h.daemon
	d.onSubmit = func(raws ...[]byte) ([]stmt.ID, error) {
		h.mu.Lock()
		defer h.mu.Unlock()
		ids, err := d.Replica.Submit(t.Context(), raws...)
		if h.rival != nil {
			h.rival()
			h.rival = nil
		}
		var claims []crdt.Claim
		for _, s := range d.View().Instances() {
			if s.Replicas > 0 && s.Phase == appspec.PhaseRunning {
				claims = append(claims, crdt.Claim{Instance: s.ID, Owner: s.Owner, Phase: crdt.ClaimRunning, Ready: true, SpecGeneration: s.Generation, Reason: s.Env["REASON"]})
			}
		}
		return ids, errors.Join(err, d.SetClaims(t.Context(), claims))
	}
	d.listen(t, func(n *p2p.Node) { n.Handle(api.ProtoExec, h.serveExec) })
	must(t, d.SetNode(t.Context(), crdt.Node{Addrs: d.addrs}))
	h.web = h.addInstance(appspec.Spec{
		Name: "web", Replicas: 2,
		Phase:     appspec.PhaseStopped,
		DiskBytes: 500 << 30, Expose: []string{"80/tcp"},
		Env:    map[string]string{"MODE": "live"},
		Labels: map[string]string{nodelabel.Volumes: nodelabel.VolumesKept, "disk": "ssd"},
	})
	if code, _, talk := h.formWithStdin(hunter, "secret", "set", "web", "DB", "--env"); code != 0 {
		t.Fatal(talk)
	}
	return h
}

// serveExec prints a command's name and exits with 7. "true" succeeds; "die" cuts the stream; "hang" never ends.
func (h *taskHome) serveExec(_ context.Context, _ peer.ID, c net.Conn) {
	defer c.Close()
	var r api.ExecRequest
	var task ranTask
	if api.ReadHeader(c, &r) != nil || json.Unmarshal(r.Exec, &task.ExecRequest) != nil || api.WriteHeader(c, api.StreamReply{OK: true}) != nil {
		return
	}
	task.spec, _ = h.daemon.View().Instance(r.Instance)
	task.secrets = h.daemon.View().Secrets(r.Instance)
	h.mu.Lock()
	h.ran = append(h.ran, task)
	h.mu.Unlock()
	if task.Argv[0] == "die" {
		return
	}
	exit := byte(7)
	if task.Argv[0] == "true" {
		exit = 0
	}
	if task.Argv[0] != "hang" {
		if err := errors.Join(guestwire.WriteFrame(c, guestwire.FrameStdout, []byte(task.Argv[0])), guestwire.WriteFrame(c, guestwire.FrameExit, []byte{0, 0, 0, exit})); err != nil {
			h.t.Error(err)
		}
	}
	_, _ = io.Copy(io.Discard, c) // until form hangs up
}

func (h *taskHome) takeCommands() (ran []ranTask) {
	h.mu.Lock()
	defer h.mu.Unlock()
	ran, h.ran = h.ran, nil
	return ran
}

func (h *taskHome) runOnce(flags ...string) ranTask {
	h.t.Helper()
	code, out, talk := h.form(slices.Concat([]string{"run", "web"}, flags, []string{"--", "migrate", "-e"})...)
	ran := h.takeCommands()
	if code != 7 || out != "migrate" || len(ran) != 1 || strings.Contains(talk, "warning") {
		h.t.Fatalf("exit %d, %q, %d commands: %s", code, out, len(ran), talk)
	}
	if !strings.Contains(talk, "does not see the volumes of web") || !strings.Contains(talk, "form exec web -- migrate -e") {
		h.t.Errorf("no word about the volumes: %s", talk)
	}
	return ran[0]
}

func (h *taskHome) wantInstances(n int) {
	h.t.Helper()
	if all := h.daemon.View().Instances(); len(all) != n {
		h.t.Errorf("%d instances, want %d: %+v", len(all), n, all)
	}
}

func TestTaskHasTheInstancesSettingsAndIsRemoved(t *testing.T) {
	h := newTaskHome(t)
	got := h.runOnce("-e", "a.b=c", "--memory", "2G")
	_, c, _ := h.app()
	s := variables.Reveal(c, got.spec)
	if task, ok := appinfo.TaskOf(s.Env, s.Labels); !ok || task.ID != got.Task || task.Secrets != 1 || !slices.Equal(got.Env, []string{"a.b=c"}) {
		t.Errorf("task %+v, request %+v", task, got.ExecRequest)
	}
	if !strings.HasPrefix(s.Name, "web-run-") || s.Pack != somePack || s.Replicas != 1 || s.Env["MODE"] != "live" || len(s.Expose) > 0 ||
		s.Labels["disk"] != "ssd" || s.Labels[nodelabel.Volumes] != "" || s.MemoryBytes != 2<<30 || s.DiskBytes != tasks.TaskDisk {
		t.Errorf("spec %+v", s)
	}
	if who := secretReaders(t, got.secrets[0], hunter, 1, 2, 9); string(who) != "\x01\x09" {
		t.Errorf("readers of the secret: %v, want the owner and the task's node", who)
	}
	w := h.shelf()
	next := w.pack("next", "n", nil)
	w.close()
	if got := h.runOnce("--pack", next); got.spec.Pack != next || h.spec(h.web).Pack != somePack {
		t.Errorf("the task ran %s, and web has %s", got.spec.Pack, h.spec(h.web).Pack)
	}
	h.wantInstances(1)
}

func TestTaskThatFailsLeavesNothing(t *testing.T) {
	h := newTaskHome(t)
	for _, tc := range []struct {
		args       string
		code, most int
		talk       string
	}{
		{"web -- die", api.ExitFailed, 1, "form does not retry it"},
		{"web --timeout 2s -- hang", api.ExitTimeout, 1, ""},
		{"web ls", api.ExitUsage, 0, "form run web -- ls"},
		{"web -e A -- ls", api.ExitUsage, 0, "not K=V"},
		{"web --memory 64 -- ls", api.ExitUsage, 0, "64M is not between 128M"},
		{"wep -- ls", api.ExitNotFound, 0, "did you mean web"},
	} {
		code, _, talk := h.form(strings.Fields("run " + tc.args)...)
		if n := len(h.takeCommands()); code != tc.code || n > tc.most || !strings.Contains(talk, tc.talk) {
			t.Errorf("%s: exit %d, %d commands: %s", tc.args, code, n, talk)
		}
		h.wantInstances(1)
	}
}

func TestManyTasksReuseAnInstance(t *testing.T) {
	defer func(n int) { taskDeletions = n }(taskDeletions)
	taskDeletions = 1
	h := newTaskHome(t)
	h.runOnce()
	h.wantInstances(1)
	first, second := h.runOnce(), h.runOnce()
	id := first.spec.ID
	if second.spec.ID != id || second.spec.Disk == first.spec.Disk || len(second.secrets) != 1 {
		t.Errorf("after %+v came %+v", first.spec, second.spec)
	}
	if s := h.spec(id); s.Replicas != 0 || len(h.daemon.View().Secrets(id)) > 0 {
		t.Errorf("the idle instance has replicas or secrets: %+v", s)
	}

	// Another form changes the idle instance at the same moment.
	au, err := authors.New(h.owner, testNet, h.daemon.OwnerStatements(stmt.KeyOf(h.owner)))
	must(t, err)
	raws, err := au.Set(id, func(s *appspec.Spec) { s.Env["RIVAL"] = "1" })
	must(t, err)
	h.mu.Lock()
	h.rival = func() {
		if _, err := h.daemon.Replica.Submit(t.Context(), raws...); err != nil && !errors.Is(err, crdt.ErrStale) {
			t.Error(err)
		}
	}
	h.mu.Unlock()
	if got := h.runOnce(); got.spec.Env["RIVAL"] != "" {
		t.Error("the task ran in an instance that another form process changed at the same time")
	}
}

func TestOnlyAbandonedTasksAreSwept(t *testing.T) {
	h := newTaskHome(t)
	leave := func(name, source, reason string, age time.Duration, phase appspec.Phase, replicas int) {
		task := guestwire.Task{ID: name, Source: source, Created: time.Now().Add(-age).Unix()}
		h.addInstance(appspec.Spec{
			Name: name, Replicas: replicas,
			Phase:  phase,
			Labels: map[string]string{nodelabel.Tasks: nodelabel.TasksRun},
			Env:    map[string]string{guestwire.TaskVariable: task.String(), "REASON": reason},
		})
	}
	leave("killed", h.web, guestwire.ReasonTaskAbandoned, 0, appspec.PhaseRunning, 1)
	leave("never-started", h.web, "", 2*time.Hour, appspec.PhaseStopped, 1)
	leave("orphan", "deleted", "", 0, appspec.PhaseRunning, 0)
	leave("long", h.web, "", 48*time.Hour, appspec.PhaseRunning, 1)
	leave("starting", h.web, "", time.Minute, appspec.PhaseStopped, 1)
	h.runOnce()
	var left []string
	for _, s := range h.daemon.View().Instances() {
		left = append(left, s.Name)
	}
	slices.Sort(left)
	if !slices.Equal(left, []string{"long", "starting", "web"}) {
		t.Errorf("left: %v", left)
	}
}
