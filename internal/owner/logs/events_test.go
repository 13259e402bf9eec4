package logs

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/history"
)

// A change that several nodes recorded is printed once. Each node's own actions are all printed.
func TestEventsOfSeveralNodesArePrintedOnce(t *testing.T) {
	t.Parallel()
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
	t.Parallel()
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
	client := api.NewClient(func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", srv.Listener.Addr().String())
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var heard []string
	err := (&eventReader{}).followNode(ctx, client, api.HistoryOptions{Follow: true}, func(e history.PastEvent) error {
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
	t.Parallel()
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
