package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

func TestProblems(t *testing.T) {
	ctx := context.Background()
	f, c, url := serve(t, Caller{Peer: "12D3Koo", Owner: stmt.KeyOf(key(2))})
	_, id := f.create(key(1))
	for name, tc := range map[string]struct {
		err  func() error
		exit int
	}{
		"unknown instance":          {func() error { _, err := c.Instance(ctx, "none"); return err }, ExitNotFound},
		"bad owner":                 {func() error { _, err := c.OwnerStatements(ctx, stmt.Key{}); return err }, ExitNotFound},
		"no statement":              {func() error { _, err := c.Submit(ctx, nil); return err }, ExitUsage},
		"forged":                    {func() error { _, err := c.Submit(ctx, [][]byte{{1}}); return err }, ExitNotAllowed},
		"large statement":           {func() error { _, err := c.Submit(ctx, [][]byte{make([]byte, stmt.MaxStatement+1)}); return err }, ExitUsage},
		"large body":                {func() error { _, err := c.Submit(ctx, [][]byte{make([]byte, MaxBody)}); return err }, ExitUsage},
		"another's logs":            {func() error { return c.Logs(ctx, id, LogOptions{}, nil) }, ExitNotAllowed},
		"another's events":          {func() error { return c.Events(ctx, id, nil) }, ExitNotAllowed},
		"invite":                    {func() error { _, err := c.Invite(ctx, InviteRequest{}); return err }, ExitNotAllowed},
		"pin":                       {func() error { return c.FetchPack(ctx, "x", FetchRequest{Pin: true}, nil) }, ExitNotAllowed},
		"holders of an invalid CID": {func() error { _, err := c.Holders(ctx, "notacid"); return err }, ExitUsage},
		"pack":                      {func() error { _, err := c.Pack(ctx, "none"); return err }, ExitNotFound},
	} {
		t.Run(name, func(t *testing.T) {
			err := tc.err()
			var p *Problem
			if !errors.As(err, &p) || p.Exit != tc.exit || p.Detail == "" {
				t.Errorf("got %#v, want a problem with exit %d", err, tc.exit)
			}
		})
	}
	res, err := http.Post(url+"/v1/statements", "application/json", bytes.NewReader(make([]byte, MaxBody+1)))
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if res.Header.Get("Content-Type") != "application/problem+json" {
		t.Errorf("content type %q", res.Header.Get("Content-Type"))
	}
	for _, body := range []string{`{"statements":[],"x":1}`, `{"statements":["AA=="]} {}`, `{"statements":1}`} {
		res, err := http.Post(url+"/v1/statements", "application/json", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		if res.StatusCode != http.StatusBadRequest {
			t.Errorf("%s: %s", body, res.Status)
		}
	}
}

func TestClientSaysWhenNobodyAnswers(t *testing.T) {
	c := NewClient(UnixDialer("unix://" + t.TempDir() + "/none.sock"))
	if _, err := c.Health(context.Background()); ExitCode(err) != ExitUnreachable {
		t.Errorf("no socket: %v", err)
	}
	hang := NewClient(func(ctx context.Context) (net.Conn, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	})
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Millisecond)
	defer cancel()
	if _, err := hang.Health(ctx); ExitCode(err) != ExitTimeout {
		t.Errorf("hangs: %v", err)
	}
}

// A wrong method gets a different error than a wrong path, and the error lists the right methods.
func TestWrongMethod(t *testing.T) {
	_, _, url := serve(t, Caller{Local: true})
	for _, tc := range []struct{ method, path, allow string }{
		{"DELETE", "/v1/instances", "GET, HEAD"}, {"POST", "/v1/instances/none/logs", "GET, HEAD"},
		{"GET", "/v1/statements", "POST"}, {"PUT", "/v1/bases", "GET, POST, HEAD"}, {"GET", "/v1/none", ""},
	} {
		req, err := http.NewRequest(tc.method, url+tc.path, nil)
		if err != nil {
			t.Fatal(err)
		}
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		var p Problem
		err = json.NewDecoder(res.Body).Decode(&p)
		res.Body.Close()
		want := http.StatusMethodNotAllowed
		if tc.allow == "" {
			want = http.StatusNotFound
		}
		if err != nil || res.StatusCode != want || p.Status != want || p.Exit == 0 || res.Header.Get("Allow") != tc.allow {
			t.Errorf("%s %s: %s, Allow %q, %+v, %v", tc.method, tc.path, res.Status, res.Header.Get("Allow"), p, err)
		}
	}
}

// A body is either refused as the sender's mistake or within the limits.
func FuzzBody(f *testing.F) {
	for _, seed := range []string{"", "{}", `{"statements":["AAAA"]}`, `{"statements":null}{}`, `{"no":1}`, `{"statements":[[[[`, `{"seconds":-1,"roles":["king"]}`, `{"from":["x"],"pin":true}`} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		read := func() *http.Request {
			r := httptest.NewRequest(http.MethodPost, "/", bytes.NewReader(b))
			r.Body = http.MaxBytesReader(nil, r.Body, MaxBody)
			return r
		}
		s, err := decodeBody[SubmitRequest](read())
		_, ierr := decodeBody[InviteRequest](read())
		_, ferr := decodeBody[FetchRequest](read())
		for _, err := range []error{err, ierr, ferr} {
			if err != nil && ExitCode(err) != ExitUsage {
				t.Fatalf("decodeBody returned %v, want a usage error", err)
			}
		}
		size := 0
		for _, raw := range s.Statements {
			size += len(raw)
		}
		if err == nil && size > len(b) {
			t.Fatalf("decoded %d bytes of statements from a body of only %d", size, len(b))
		}
	})
}
