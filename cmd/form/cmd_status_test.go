package main

import (
	"bytes"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// For every status, the word goes to stdout and the reason to stderr.
func TestStatusSaysTheReason(t *testing.T) {
	h := newHome(t)
	h.addInstance(crdt.Spec{Name: "web", Replicas: 5})
	for _, tc := range []struct{ word, reason, out string }{
		{api.StatusPending, "replica 0 is launching: GET /up: 400 Bad Request", "PENDING\n"},
		{api.StatusSuccess, "2 of 5 replicas ready: no other node is eligible", "SUCCESS\n"},
		{api.StatusSuccess, "stopped", "SUCCESS\n"},
		{api.StatusFailure, "out of memory", "FAILURE { reason: out of memory }\n"},
		{api.StatusSuccess, "", "SUCCESS\n"},
	} {
		h.daemon.word, h.daemon.reason = tc.word, tc.reason
		talk := ""
		if tc.reason != "" {
			talk = "web: " + tc.reason + "\n"
		}
		if tc.word == api.StatusFailure {
			talk += "hint: to see why: form manage explain web\n"
		}
		if code, out, got := h.form("status", "web"); code != api.ExitOK || out != tc.out || got != talk {
			t.Errorf("%s: exit %d, stdout %q, stderr %q", tc.word, code, out, got)
		}
		if code, out, got := h.form("status", "web", "--json"); code != api.ExitOK || got != "" || !strings.Contains(out, `"reason": "`+tc.reason+`"`) {
			t.Errorf("%s --json: exit %d, stdout %q, stderr %q", tc.word, code, out, got)
		}
	}
}

// Slots are called replicas: "0 launching" reads as a count.
func TestProgressLineNamesReplicas(t *testing.T) {
	a, b := stmt.Key{1}, stmt.Key{2}
	i := api.Instance{Name: "web", Status: api.StatusPending, Desired: api.Desired{Replicas: 2}, Replicas: []api.Replica{
		{Slot: 0, Node: a, Phase: "launching"}, {Slot: 1, Node: b, Phase: "fetching"},
	}}
	want := "web: PENDING, 0/2 ready; replica 0 is launching on " + a.Short() + "; replica 1 is fetching on " + b.Short()
	if got := (&app{}).progressLine(i); got != want {
		t.Errorf("%q, want %q", got, want)
	}
	i.Reason = "0 of 2 replicas ready: replica 0 is launching"
	if got, want := (&app{}).progressLine(i), "web: PENDING, 0/2 ready ("+i.Reason+")"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

// A daemon that omits a replica's generation may report the previous release's failure for a new
// one.
func TestOldReleasesFailureIsTolerated(t *testing.T) {
	for _, tc := range []struct {
		name  string
		r     api.Replica
		older bool
	}{
		{"the old pack fails", api.Replica{Pack: "old"}, true},
		{"the new pack fails", api.Replica{Pack: "new"}, false},
		{"the old pack serves, and the change is refused", api.Replica{Pack: "old", Ready: true}, false},
		{"the daemon reports the generation", api.Replica{Pack: "old", Generation: 2}, false},
		{"no pack yet", api.Replica{}, false},
		{"the replica's node is dead", api.Replica{Pack: "old", Live: "dead"}, false},
	} {
		if got := mayBeOldFailure(api.Instance{Replicas: []api.Replica{tc.r}}, "new"); got != tc.older {
			t.Errorf("%s: %v", tc.name, got)
		}
	}
}

// form keeps waiting for an app that exits until its database answers, but gives up on one that
// never starts.
func TestRestartingAppGetsAGracePeriod(t *testing.T) {
	restarting := api.Instance{Status: api.StatusFailure, Replicas: []api.Replica{{Phase: "unhealthy", Pack: "new", Generation: 1}}}
	given := api.Instance{Status: api.StatusFailure, Replicas: []api.Replica{{Phase: "failed", Pack: "new", Generation: 1}}}
	begun := time.Unix(1000, 0)
	j := failureJudge{begun: begun}
	for _, tc := range []struct {
		after  time.Duration
		i      api.Instance
		failed bool
	}{
		{time.Minute, restarting, false},
		{time.Minute + 20*time.Second, restarting, false},
		{time.Minute + 25*time.Second, api.Instance{Status: api.StatusPending}, false},
		{time.Minute + 35*time.Second, restarting, false},
		{time.Minute + 35*time.Second + time.Minute, restarting, false}, // as long as a guest reports a failed start
		{time.Minute + 35*time.Second + restartGrace, restarting, true},
		{4 * time.Minute, api.Instance{Status: api.StatusSuccess}, false},
		{4*time.Minute + time.Second, given, true},
	} {
		if got := j.hasFailed(tc.i, "new", begun.Add(tc.after)); got != tc.failed {
			t.Errorf("%s of %s after %s: %v", tc.i.Status, "new", tc.after, got)
		}
	}
}

// A health check measures a different time at each attempt, which must not print a new line.
func TestProgressIgnoresMeasurements(t *testing.T) {
	var talk bytes.Buffer
	p := progressReporter{a: &app{p: cli.NewPrinter(io.Discard, &talk)}}
	for _, reason := range []string{"no answer after 250 ms", "no answer after 1.3 s", "no answer after 250 ms", "400 Bad Request"} {
		p.report(api.Instance{Name: "web", Status: api.StatusPending, Reason: reason})
	}
	if got := strings.Count(talk.String(), "\n"); got != 2 {
		t.Errorf("%d lines, want 2:\n%s", got, talk.String())
	}
}

// If two people ship at once, the overtaken release fails instead of waiting for ever.
func TestOvertakenReleaseEnds(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(crdt.Spec{Name: "web", Replicas: 1})
	h.daemon.word = api.StatusPending
	asked := 0
	h.daemon.status = func(*crdt.View, crdt.Spec) (string, string) {
		if asked++; asked == 3 { // the update is waiting by now
			a, err := crdt.NewAuthor(h.owner, testNet, h.daemon.OwnerStatements(stmt.KeyOf(h.owner)))
			if err != nil {
				t.Error(err)
			}
			raws, err := a.Set(id, func(s *crdt.Spec) { s.Pack = overtaking })
			if err == nil {
				_, err = h.daemon.Submit(t.Context(), raws...)
			}
			if err != nil {
				t.Error(err)
			}
		}
		return api.StatusPending, ""
	}
	code, _, talk := h.form("manage", "update", "web", "--replicas", "2", "--wait", "--timeout", "1m")
	if code != api.ExitFailed || !strings.Contains(talk, "another release has replaced this one: web runs "+overtaking) {
		t.Errorf("exit %d, %q", code, talk)
	}
}

const overtaking = "bafyreigh2akiscaildcqabsyg3dfr6chu3fgpregiymsck7e7aqa4s52zy"

func TestListExplainsASuccessWithTooFewReplicas(t *testing.T) {
	h := newHome(t)
	h.addInstance(crdt.Spec{Name: "web", Replicas: 5})
	h.daemon.word, h.daemon.reason = api.StatusSuccess, "2 of 5 replicas ready: no other node is eligible"
	if code, _, talk := h.form("ls"); code != api.ExitOK || talk != "web: "+h.daemon.reason+"\n" {
		t.Errorf("exit %d, stderr %q", code, talk)
	}
	if _, _, talk := h.form("ls", "--json"); talk != "" {
		t.Errorf("with --json: stderr %q", talk)
	}
}

// Scripts depend on these three texts, byte for byte.
func TestStatusText(t *testing.T) {
	for _, c := range []struct{ status, reason, want string }{
		{api.StatusPending, "fetching", "PENDING"}, {api.StatusSuccess, "short", "SUCCESS"},
		{api.StatusFailure, "exec format error", "FAILURE { reason: exec format error }"}, {api.StatusFailure, "", "FAILURE { reason:  }"},
	} {
		if got := statusText(api.Instance{Status: c.status, Reason: c.reason}); got != c.want {
			t.Errorf("%+v: %q", c, got)
		}
	}
}

// form logs is suggested only if it has something to show.
func TestFailureHints(t *testing.T) {
	for _, tc := range []struct {
		name      string
		started   int64
		dead, log bool
	}{{name: "never ran"}, {name: "ran", started: 1, log: true}, {name: "the replica's node is dead", started: 1, dead: true}} {
		t.Run(tc.name, func(t *testing.T) {
			h := newHome(t)
			id := h.addInstance(crdt.Spec{Name: "web", Replicas: 1})
			h.daemon.word = api.StatusFailure
			must(t, h.daemon.SetClaims(t.Context(), []crdt.Claim{{Instance: id, Owner: stmt.KeyOf(h.owner), Phase: crdt.ClaimFailed, StartedAt: tc.started}}))
			if tc.dead {
				h.daemon.dead = stmt.KeyOf(testKey(9))
			}
			for _, command := range []string{"status web", "manage restart web --wait"} {
				_, _, talk := h.form(strings.Fields(command)...)
				if strings.Contains(talk, "form logs web") != tc.log || !tc.log && !strings.Contains(talk, "form manage explain web") {
					t.Errorf("%s: %s", command, talk)
				}
			}
		})
	}
}

// form status --watch returns at the first ready replica, so it cannot continue --wait=all.
func TestTimeoutOfWaitAll(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(crdt.Spec{Name: "web", Replicas: 3})
	h.daemon.word = api.StatusSuccess
	if talk := h.wantMessage("manage restart web --wait=all --timeout 2s", api.ExitTimeout, "form manage inspect "+id); strings.Contains(talk, "--watch") {
		t.Error(talk)
	}
}
