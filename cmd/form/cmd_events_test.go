package main

import (
	"encoding/json"
	"io"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// Events are shown in local time, one per line, filtered by instance and by --since.
func TestEvents(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(appspec.Spec{Name: "web", Replicas: 1, Phase: appspec.PhaseRunning, VCPU: 1, MemoryBytes: 512 << 20, DiskBytes: 5 << 30})
	self, now := stmt.KeyOf(testKey(9)), time.Now()
	h.past.Add(history.PastEvent{Time: now.Add(-48 * time.Hour), Kind: "formd-started", Node: self, Text: "n1 started formd v1"})
	h.past.Add(history.PastEvent{Time: now.Add(-time.Minute), Kind: "node-dead", Node: stmt.KeyOf(testKey(8)), Text: "n2 does not answer"})
	h.past.Add(history.PastEvent{Time: now, Kind: "took-over", Node: self, Instance: id, Name: "web", Text: "n1 took over web/0: n2 had not answered for 12 s"})
	h.past.Add(history.PastEvent{Time: now, Kind: "released", Node: self, Instance: "gone", Name: "old", Text: "n1 gave up old/0: the instance was deleted"})
	took := now.Local().Format(time.TimeOnly) + " n1 took over web/0: n2 had not answered for 12 s\n"
	for _, tc := range []struct {
		args     string
		has, not []string
		code     int
	}{
		{"events", []string{" n2 does not answer\n" + took, "old/0"}, []string{"formd v1"}, api.ExitOK},
		{"events --since 0", []string{now.Add(-48*time.Hour).Local().Format(time.DateTime) + " n1 started formd v1\n"}, nil, api.ExitOK},
		{"events web", []string{took}, []string{"n2 does not answer\n", "old"}, api.ExitOK},
		{"events old", []string{"gave up old/0"}, []string{"web"}, api.ExitOK},
		{"events nothing", nil, []string{"n1"}, api.ExitNotFound},
		{"events --since -1h", nil, []string{"n1"}, api.ExitUsage},
		{"manage explain web", []string{"  " + took}, []string{"n2 does not answer\n"}, api.ExitOK},
		{"node status", []string{"n1 started formd v1"}, []string{"took over"}, api.ExitOK},
	} {
		code, out, talk := h.form(strings.Fields(tc.args)...)
		if code != tc.code {
			t.Errorf("form %s: exit code %d, want %d\n%s", tc.args, code, tc.code, talk)
		}
		for _, want := range tc.has {
			if !strings.Contains(out, want) {
				t.Errorf("form %s: %q is missing from the output:\n%s", tc.args, want, out)
			}
		}
		for _, other := range tc.not {
			if strings.Contains(out, other) {
				t.Errorf("form %s: unexpected %q in the output:\n%s", tc.args, other, out)
			}
		}
	}
	_, out, _ := h.form("events", "web", "--json")
	var e history.PastEvent
	if err := json.Unmarshal([]byte(out), &e); err != nil || e.Kind != "took-over" || e.Instance != id {
		t.Errorf("as JSON: %v, %s", err, out)
	}
}

// firstLine keeps the first write, and ends a command that follows by refusing it.
type firstLine struct{ text string }

func (f *firstLine) Write(b []byte) (int, error) {
	f.text = string(b)
	return 0, io.ErrClosedPipe
}

func TestRawEventsFollowOnlyWhatIsNew(t *testing.T) {
	newHome(t)
	n := clienttest.NewNode(t) // the stream needs a session, which the home's daemon lacks
	t.Setenv("FORM_API", "unix://"+filepath.Join(n.Dir, "s"))
	old := n.AddInstance("old")

	var out firstLine
	var talk strings.Builder
	var ended atomic.Bool
	go func() {
		defer ended.Store(true)
		run(strings.Fields("events --raw --timeout 1m"), strings.NewReader(""), &out, &talk)
	}()
	testwait.Until(t, time.Minute, "an event", func() bool {
		if n.Requests("/v1/events") > 0 { // the node may not be watching yet, so this repeats
			n.AddInstance("new")
		}
		return ended.Load()
	})
	if !strings.Contains(out.text, "instance.created") || !strings.HasSuffix(out.text, "  new\n") || strings.Contains(out.text, old.ID) {
		t.Errorf("the first event is %q, with the messages %q", out.text, talk.String())
	}
}

func TestRawEventsSayThatTheirNodeIsGone(t *testing.T) {
	newHome(t)
	n := clienttest.NewNode(t)
	t.Setenv("FORM_API", "unix://"+filepath.Join(n.Dir, "s"))
	var out, talk strings.Builder
	exit := make(chan int, 1)
	go func() { exit <- run(strings.Fields("events --raw --timeout 1m"), strings.NewReader(""), &out, &talk) }()
	testwait.Until(t, time.Minute, "the stream", func() bool { return n.Requests("/v1/events") > 0 })
	n.DropStreams()
	if code := <-exit; code != api.ExitUnreachable || !strings.Contains(talk.String(), "later events are missing") {
		t.Errorf("exit %d: %s", code, &talk)
	}
}

func TestFlagsThatExcludeEachOtherAreAUsageError(t *testing.T) {
	newHome(t)
	var out, talk strings.Builder
	if code := run(strings.Fields("events --raw --since 1h"), strings.NewReader(""), &out, &talk); code != api.ExitUsage || strings.Contains(talk.String(), "doctor") {
		t.Errorf("exit %d: %s", code, &talk)
	}
}
