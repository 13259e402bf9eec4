package api

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestFetchStreamsProgress(t *testing.T) {
	f, c, _ := serve(t, Caller{Peer: "12D3KooPeer", Owner: stmt.KeyOf(key(1))})
	var seen []FetchProgress
	if err := c.FetchPack(context.Background(), "bafy", FetchRequest{From: []string{"other"}}, func(p FetchProgress) { seen = append(seen, p) }); err != nil {
		t.Fatal(err)
	}
	if len(seen) != 2 || seen[0].Bytes != 5 || !seen[1].Done || seen[1].Total != 10 {
		t.Errorf("%+v", seen)
	}
	if !slices.Equal(f.fetched.From, []string{"12D3KooPeer", "other"}) {
		t.Errorf("the pack was fetched from %q, want the caller first", f.fetched.From)
	}
	f.fetch = Problemf(ExitUnreachable, "gone").WithHint("look")
	var p *Problem
	if err := c.FetchPack(context.Background(), "bafy", FetchRequest{}, nil); !errors.As(err, &p) || p.Exit != ExitUnreachable || p.Hint != "look" {
		t.Errorf("FetchPack returned %#v, want the problem sent in the stream", err)
	}
}

func TestLogs(t *testing.T) {
	f, c, _ := serve(t, Caller{Peer: "p", Owner: stmt.KeyOf(key(1))})
	_, id := f.create(key(1))
	ask := LogOptions{Slot: 1, Pack: "pack", Tail: 3, Left: true, Since: time.Unix(1e9, 7).UTC()}
	for _, end := range []error{nil, Problemf(ExitFailed, "unreadable")} {
		f.here, f.logs = true, end
		var got []LogLine
		err := c.Logs(context.Background(), id, ask, func(l LogLine) error { got = append(got, l); return nil })
		if ExitCode(err) != ExitCode(end) || !slices.Equal(got, []LogLine{{Slot: 1, Text: "pack3 true", Time: ask.Since}}) {
			t.Errorf("got %v, %v; want the error %v", got, err, end)
		}
	}
	f.here = false
	f.claim(key(12), crdt.Claim{Instance: id, Slot: 1, Generation: 1, Phase: crdt.ClaimRunning})
	var p *Problem
	if err := c.Logs(context.Background(), id, LogOptions{Slot: 1}, nil); !errors.As(err, &p) || p.Status != http.StatusMisdirectedRequest ||
		!slices.Equal(p.Nodes, []string{stmt.KeyOf(key(12)).String()}) {
		t.Errorf("elsewhere: %#v", err)
	}
}

func TestEvents(t *testing.T) {
	f, c, _ := serve(t, Caller{Peer: "p", Owner: stmt.KeyOf(key(1))})
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	f.create(key(2)) // another owner's: no event
	a, id := f.create(key(1))
	raws, err := a.Delete(id)
	if err != nil {
		t.Fatal(err)
	}
	res, err := c.do(ctx, http.MethodGet, "/v1/events", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	// The response has begun, so the handler has taken its first snapshot.
	f.claim(key(12), crdt.Claim{Instance: id, Slot: 1, Generation: 1, Phase: crdt.ClaimRunning})
	var kinds []string
	err = readEvents(res.Body, func(_ string, data []byte) error {
		var e Event
		if err := json.Unmarshal(data, &e); err != nil {
			return err
		}
		kinds = append(kinds, e.Kind)
		if e.Kind == "replica.phase" {
			_, err := f.Submit(ctx, raws...)
			return err
		}
		if e.Kind == "instance.deleted" {
			return io.EOF
		}
		return nil
	})
	if !errors.Is(err, io.EOF) || !slices.Contains(kinds, "replica.phase") {
		t.Errorf("%q, %v", kinds, err)
	}
}

func FuzzReadEvents(f *testing.F) {
	f.Add("data: {}\n\n:\n\nevent: problem\ndata: {\"exit\":1}\n\n")
	f.Add("data: a\ndata: b\n\ndata")
	f.Fuzz(func(t *testing.T, in string) {
		_ = readEvents(strings.NewReader(in), func(string, []byte) error { return nil })
	})
}
