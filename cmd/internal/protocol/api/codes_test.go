package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/formthefog/formation/internal/codes"
)

// clientOfAnswer returns a client of a server that always gives the same answer.
func clientOfAnswer(t *testing.T, status int, body string) *Client {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		io.WriteString(w, body)
	}))
	t.Cleanup(s.Close)
	return NewClient(func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", s.Listener.Addr().String())
	})
}

func TestHasCodeIgnoresDeadNodes(t *testing.T) {
	i := Instance{Replicas: []Replica{{Code: codes.Killed}, {Code: codes.AwaitsSecrets, Live: "dead"}}}
	if !i.HasCode(codes.Killed) || i.HasCode(codes.AwaitsSecrets) {
		t.Error("HasCode must ignore only the dead node")
	}
}

func TestAProblemWithoutACodeGetsTheOneThatItImplies(t *testing.T) {
	for body, want := range map[string]codes.Code{
		`{"detail": "GET /v1/health: no such endpoint", "exit": 3}`:      codes.NoEndpoint,
		`{"detail": "no instance x", "exit": 3}`:                         codes.NotFound,
		`{"detail": "no such endpoint", "exit": 3, "code": "not-found"}`: codes.NotFound,
	} {
		if _, err := clientOfAnswer(t, 404, body).Health(t.Context()); codes.Of(err) != want {
			t.Errorf("%s has the code %q, want %q", body, codes.Of(err), want)
		}
	}
}

func TestProblemHasTheCodeOfItsCause(t *testing.T) {
	if p := asProblem(fmt.Errorf("copy: %w", codes.VMEnded.Wrap(errors.New("reworded")))); p.Code != codes.VMEnded || p.Exit != ExitFailed {
		t.Errorf("got %+v", p)
	}
	if p := Problemf(ExitTimeout, "%v", errors.New("no such endpoint")); p.Code != codes.TimedOut {
		t.Errorf("got %+v", p)
	}
}

func TestTheCodeOfAStreamReplyIsNoField(t *testing.T) {
	var line bytes.Buffer
	if err := WriteHeader(&line, StreamReply{Error: "reworded", Exit: ExitUnreachable, Code: codes.PortClosed}); err != nil {
		t.Fatal(err)
	}
	var old struct { // as version bac285a6 reads it
		OK    bool
		Error string
		Exit  int
	}
	dec := json.NewDecoder(bytes.NewReader(line.Bytes()))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&old); err != nil || old.Error != "reworded" || old.Exit != ExitUnreachable {
		t.Errorf("a strict reader gets %+v, %v", old, err)
	}
	line.WriteString(`{"error": "it ended meanwhile: EOF", "exit": 1}` + "\n")
	var reply StreamReply
	var uncoded VolumesReply
	if err := errors.Join(ReadHeader(&line, &reply), ReadHeader(&line, &uncoded)); err != nil || codes.Of(reply.Err()) != codes.PortClosed || codes.Of(uncoded.Err()) != codes.VMEnded {
		t.Errorf("got %+v and %+v, %v", reply, uncoded, err)
	}
}
