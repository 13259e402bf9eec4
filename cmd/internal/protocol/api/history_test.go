package api

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/report/eventlog"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/stmt"
)

// An owner sees events about its instances and about nodes. The unix socket sees all.
func TestHistoryIsFilteredByCaller(t *testing.T) {
	mine, other, node := stmt.KeyOf(key(1)), stmt.KeyOf(key(2)), stmt.KeyOf(key(3))
	past := eventlog.Open(t.TempDir(), history.DefaultLimits, slog.New(slog.DiscardHandler))
	t.Cleanup(past.Close)
	old := time.Now().Add(-time.Hour)
	for _, e := range []history.PastEvent{
		{Time: old, Node: node, Text: "node"},
		{Time: old, Node: node, Text: "settings", OperatorOnly: true},
		{Time: time.Now(), Node: node, Instance: "a", Owner: mine, Text: "mine"},
		{Time: time.Now(), Node: node, Instance: "b", Owner: other, Text: "other"},
	} {
		past.Add(e)
	}
	session, socket := Caller{Peer: "p", Owner: mine}, Caller{Local: true}
	for _, tc := range []struct {
		name string
		who  Caller
		ask  HistoryOptions
		want []string
	}{
		{"the socket", socket, HistoryOptions{}, []string{"node", "settings", "mine", "other"}},
		{"an owner", session, HistoryOptions{}, []string{"node", "mine"}},
		{"an owner asks for another owner's instance", session, HistoryOptions{Instance: "b"}, nil},
		{"filtered by instance", socket, HistoryOptions{Instance: "b"}, []string{"other"}},
		{"filtered by node", socket, HistoryOptions{Node: node}, []string{"node", "settings"}},
		{"of late", socket, HistoryOptions{Since: old.Add(time.Minute)}, []string{"mine", "other"}},
		{"the last", socket, HistoryOptions{Last: 1}, []string{"other"}},
	} {
		f, c, _ := serve(t, tc.who)
		f.past = past
		var got []string
		err := c.History(context.Background(), tc.ask, func(e history.PastEvent) error { got = append(got, e.Text); return nil })
		if err != nil || !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %q, %v; want %q", tc.name, got, err, tc.want)
		}
	}
}

func TestHistoryIsFollowed(t *testing.T) {
	past := eventlog.Open(t.TempDir(), history.DefaultLimits, slog.New(slog.DiscardHandler))
	t.Cleanup(past.Close)
	past.Add(history.PastEvent{Time: time.Now(), Text: "before"})
	f, c, _ := serve(t, Caller{Local: true})
	f.past = past
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	enough := errors.New("enough")
	var got []string
	err := c.History(ctx, HistoryOptions{Follow: true}, func(e history.PastEvent) error {
		if got = append(got, e.Text); len(got) == 2 {
			return enough
		}
		past.Add(history.PastEvent{Time: time.Now(), Text: "after"})
		return nil
	})
	if !errors.Is(err, enough) || !slices.Equal(got, []string{"before", "after"}) {
		t.Errorf("got %q, %v", got, err)
	}
}
