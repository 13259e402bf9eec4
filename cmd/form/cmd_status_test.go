package main

import (
	"strings"
	"sync/atomic"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/stmt"
)

// For every status, the word goes to stdout and the reason to stderr.
func TestStatusSaysTheReason(t *testing.T) {
	h := newHome(t)
	h.addInstance(appspec.Spec{Name: "web", Replicas: 5})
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
			talk += "hint: to see why: form explain web\n"
		}
		if code, out, got := h.form("status", "web"); code != api.ExitOK || out != tc.out || got != talk {
			t.Errorf("%s: exit %d, stdout %q, stderr %q", tc.word, code, out, got)
		}
		if code, out, got := h.form("status", "web", "--json"); code != api.ExitOK || got != "" || !strings.Contains(out, `"reason": "`+tc.reason+`"`) {
			t.Errorf("%s --json: exit %d, stdout %q, stderr %q", tc.word, code, out, got)
		}
	}
}

// If two people ship at once, the overtaken release fails instead of waiting for ever.
func TestOvertakenReleaseEnds(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	h.daemon.word = api.StatusPending
	var asked atomic.Int32
	h.daemon.status = func(*crdt.View, appspec.Spec) (string, string) {
		if asked.Add(1) == 3 { // the update is waiting by now
			a, err := authors.New(h.owner, testNet, h.daemon.OwnerStatements(stmt.KeyOf(h.owner)))
			if err != nil {
				t.Error(err)
			}
			raws, err := a.Set(id, func(s *appspec.Spec) { s.Pack = overtaking })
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
	h.addInstance(appspec.Spec{Name: "web", Replicas: 5})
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
		if got := appinfo.StatusText(api.Instance{Status: c.status, Reason: c.reason}); got != c.want {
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
			id := h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
			h.daemon.word = api.StatusFailure
			must(t, h.daemon.SetClaims(t.Context(), []crdt.Claim{{Instance: id, Owner: stmt.KeyOf(h.owner), Phase: crdt.ClaimFailed, StartedAt: tc.started}}))
			if tc.dead {
				h.daemon.dead = stmt.KeyOf(testKey(9))
			}
			for _, command := range []string{"status web", "manage restart web --wait"} {
				_, _, talk := h.form(strings.Fields(command)...)
				if strings.Contains(talk, "form logs web") != tc.log || !tc.log && !strings.Contains(talk, "form explain web") {
					t.Errorf("%s: %s", command, talk)
				}
			}
		})
	}
}

// form status --watch returns at the first ready replica, so it cannot continue --wait=all.
func TestTimeoutOfWaitAll(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(appspec.Spec{Name: "web", Replicas: 3})
	h.daemon.word = api.StatusSuccess
	if _, talk := h.wantTimeout("manage restart web --wait=all", "form inspect "+id); strings.Contains(talk, "--watch") {
		t.Error(talk)
	}
}

func TestWatchedStatusTellsItsReasonOnce(t *testing.T) {
	h := newHome(t)
	h.addInstance(appspec.Spec{Name: "web", Replicas: 5})
	h.daemon.word, h.daemon.reason = api.StatusSuccess, "2 of 5 replicas ready: no other node is eligible"
	if _, out, talk := h.form("status", "web", "--watch"); strings.Count(out+talk, "no other node") != 1 {
		t.Error(out, talk)
	}
}
