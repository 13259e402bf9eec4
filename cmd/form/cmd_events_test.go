package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// Events are shown in local time, one per line, filtered by instance and by --since.
func TestEvents(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(crdt.Spec{Name: "web", Replicas: 1, Phase: crdt.PhaseRunning, VCPU: 1, MemoryBytes: 512 << 20, DiskBytes: 5 << 30})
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

// A change that several nodes recorded is printed once. Each node's own actions are all printed.
func TestEventsOfSeveralNodesArePrintedOnce(t *testing.T) {
	at := time.Unix(1e9, 0)
	var p eventReader
	for _, tt := range []struct {
		after time.Duration
		slot  int
		text  string
		again bool
	}{
		{0, -1, "n1 heard that its owner deleted web", false},
		{time.Second, -1, "n2 heard that its owner deleted web", true},
		{time.Second, -1, "n2 heard that its owner changed web: 3 replicas (was 2)", false},
		{time.Minute, -1, "n3 heard that its owner deleted web", false},
		{time.Minute, 0, "n1 gave up web/0", false},
		{time.Minute, 0, "n2 gave up web/0", false},
	} {
		if got := p.isDuplicate(history.PastEvent{Time: at.Add(tt.after), Instance: "a", Slot: tt.slot, Text: tt.text}); got != tt.again {
			t.Errorf("%s: repeated %v, want %v", tt.text, got, tt.again)
		}
	}
}

// A node's restart ends its stream of events. --follow must also print the events after it.
func TestEventsAreFollowedOverARestart(t *testing.T) {
	h := newHome(t)
	asked := 0
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked++
		if asked == 2 && r.URL.Query().Get("since") == "" {
			t.Error("form requested all events again after reconnecting: the request has no since parameter")
		}
		event, err := json.Marshal(history.PastEvent{Time: time.Now(), Text: fmt.Sprint("event ", asked)})
		if err != nil {
			t.Error(err)
		}
		fmt.Fprintf(w, "data: %s\n\n", event)
	}))
	defer srv.Close()
	a, _, _ := h.app()
	client := api.NewClient(func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", srv.Listener.Addr().String())
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var heard []string
	err := (&eventReader{a: a}).followNode(ctx, client, api.HistoryOptions{Follow: true}, func(e history.PastEvent) error {
		if heard = append(heard, e.Text); len(heard) == 2 {
			cancel()
		}
		return nil
	})
	if !errors.Is(err, context.Canceled) || !slices.Equal(heard, []string{"event 1", "event 2"}) {
		t.Errorf("heard %q, %v", heard, err)
	}
}

func TestTakeoverIsPrintedOnce(t *testing.T) {
	var p eventReader
	for i, tt := range []struct {
		node  byte
		slot  int
		again bool
	}{{1, 0, false}, {1, 0, true}, {1, 1, false}, {2, 0, false}} {
		e := history.PastEvent{Kind: "took-over", Node: stmt.Key{tt.node}, Instance: "a", Slot: tt.slot, Text: fmt.Sprint("after ", i)}
		if got := p.isDuplicate(e); got != tt.again {
			t.Errorf("%+v: repeated %v", tt, got)
		}
	}
}
