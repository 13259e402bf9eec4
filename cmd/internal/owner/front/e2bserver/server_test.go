package e2bserver

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/formthefog/formation/cmd/internal/owner/app/sandbox"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm/guestwire/sandboxwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/fence"
)

// losingOnce first lends a client whose node has died, and then fails to dial. No request must notice.
type losingOnce struct {
	dead, live *client.Client
	uses       int
}

func (l *losingOnce) Use(_ context.Context, f func(*client.Client) error) error {
	switch l.uses++; l.uses {
	case 1:
		return f(l.dead)
	case 2:
		return api.Problemf(api.ExitTimeout, "failed to dial")
	}
	return f(l.live)
}

func TestRequestsAreRefusedByName(t *testing.T) {
	n := clienttest.NewNode(t)
	app := n.AddInstance("web").ID
	l, err := Listen(":0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	dying := clienttest.NewNode(t)
	swarm := &losingOnce{dead: dying.Dial(), live: n.Dial()}
	swarm.dead.API().Close()
	if err := os.Remove(filepath.Join(dying.Dir, "s")); err != nil {
		t.Fatal(err)
	}
	s := New(Config{Listener: l, Key: "key", Swarm: swarm, Pool: &sandbox.Pool{}, Logger: slog.New(slog.DiscardHandler)})
	const key = "X-Api-Key=key "
	selected := "E2b-Sandbox-Id=" + app + " X-Access-Token="
	for _, c := range []struct {
		request, headers, body string
		status                 int
		text                   string
	}{
		{"POST /v2/sandboxes", key, `{"templateID":"` + clienttest.SomePack + `"}`, 404, clienttest.SomePack},
		{"GET /v2/sandboxes", key, "", 200, "[]"},
		{"GET /v2/sandboxes", "", "", 401, "E2B_API_KEY"},
		{"GET /v2/sandboxes", "X-Api-Key=" + s.makeToken(envdToken, app), "", 401, "E2B_API_KEY"},
		{"GET /v2/sandboxes", key + "Host=rebound.test", "", 403, "loopback"},
		{"GET /v2/sandboxes", key + "Origin=http://localhost", "", 403, "web page"},
		{"GET /v2/sandboxes?colour=red", key, "", 400, "colour"},
		{"GET /v2/sandboxes?limit=0", key, "", 400, "limit"},
		{"DELETE /sandboxes/" + app, key, "", 404, "not found"},
		{"DELETE /sandboxes/web", key, "", 404, "not found"},
		{"POST /sandboxes/x/fork", key, "", 501, "POST /sandboxes/x/fork"},
		{"POST /v2/sandboxes", key, `{"network":{"egressProxy":{}}}`, 400, "egressProxy"},
		{"POST /v2/sandboxes", key, `{"network":{"denyOut":["192.0.2.1"]}}`, 400, "192.0.2.1"},
		{"POST /v2/sandboxes", key, `{"network":{"allowOut":["any"]}}`, 400, "allowOut"},
		{"POST /v2/sandboxes", key, `{"network":{"allowOut":["*"]}}`, 400, allTraffic},
		{"POST /v2/sandboxes", key, `{"timeout":-1}`, 400, "timeout"},
		{"POST /v2/sandboxes", key, `{"envVars":{"A=B":""}}`, 400, "A=B"},
		{"POST /v2/sandboxes", key, `{"metadata":{"formation.copies":"2"}}`, 400, replicateKey},
		{"POST /v2/sandboxes", key, `{"metadata":{"a":"` + strings.Repeat("x", 5000) + `"}}`, 400, "too long"},
		{"POST /v2/sandboxes", key, strings.Repeat(" ", maxRequest+1), 400, "larger"},
		{"GET /files?path=a", selected + s.makeToken(envdToken, app), "", 502, "not found"},
		{"GET /files?path=a", selected + s.makeToken(envdToken, "other"), "", 401, "token"},
		{"GET /files?path=a", selected + s.makeToken(hostToken, app), "", 401, "token"},
		{"GET /files?path=a&signature=v1_x", selected, "", 401, "signature"},
		{"POST /process.Process/Start", selected + " Content-Type=" + streamType, "", 401, "token"},
		{"GET /", selected + " E2b-Sandbox-Port=80", "", 401, "token"},
		{"GET /", "Host=80-" + app + "." + s.makeToken(hostToken, "other") + ".localhost", "", 401, "token"},
		{"GET /v2/sandboxes", key + "Host=80-" + app + "." + s.makeToken(hostToken, app) + ".localhost", "", 502, "not found"},
	} {
		method, path, _ := strings.Cut(c.request, " ")
		r, w := httptest.NewRequest(method, path, strings.NewReader(c.body)), httptest.NewRecorder()
		for header := range strings.FieldsSeq(c.headers) {
			name, value, _ := strings.Cut(header, "=")
			r.Header.Set(name, value)
		}
		r.Host = cmp.Or(r.Header.Get("Host"), "127.0.0.1:8710")
		s.ServeHTTP(w, r)
		if w.Code != c.status || !strings.Contains(w.Body.String(), c.text) {
			t.Errorf("%s with %s %.80s: got %d %s, want %d with %q", c.request, c.headers, c.body, w.Code, w.Body, c.status, c.text)
		}
	}
	if len(n.Instances()) != 1 {
		t.Errorf("the owner has %d instances", len(n.Instances()))
	}
}

func TestTheOwnersLimitIsARateLimitForTheSDK(t *testing.T) {
	limit := crdt.LimitError{Limit: crdt.MaxInstances, Of: "instances"}
	for _, refusal := range []error{limit, api.Problemf(api.ExitUsage, "%v", limit).WithCode(codes.LimitReached)} {
		w := httptest.NewRecorder()
		r := request{Request: httptest.NewRequest("POST", "/sandboxes", nil), w: w}
		if err := r.answerError(refusal); err != nil || w.Code != 429 || !strings.Contains(w.Body.String(), "at most 256 instances") {
			t.Errorf("%T: got %d %s, %v", refusal, w.Code, w.Body, err)
		}
	}
}

// The SDK reads 502 and "unavailable" as the end of a sandbox.
func TestOnlyAnEndedSandboxIsUnavailableForTheSDK(t *testing.T) {
	for failure, want := range map[error]string{
		sandbox.ErrNotFound:                      `502 {"code":"unavailable"`,
		sandbox.ErrPaused:                        `502 {"code":"unavailable"`,
		sandboxwire.Unreachable.Errorf("silent"): `504 {"code":"aborted"`,
	} {
		w := httptest.NewRecorder()
		r := request{Request: httptest.NewRequest("POST", "/process.Process/List", nil), w: w, toGuest: true}
		r.Header.Set("Connect-Protocol-Version", "1")
		if err := r.answerError(failure); err != nil || !strings.HasPrefix(fmt.Sprint(w.Code, " ", w.Body), want) {
			t.Errorf("%v: got %d %s, %v", failure, w.Code, w.Body, err)
		}
	}
}

type noSwarm struct{}

func (noSwarm) Use(context.Context, func(*client.Client) error) error {
	return api.Problemf(api.ExitTimeout, "failed to dial")
}

func TestASilentSwarmIsNotTheEndOfASandbox(t *testing.T) {
	s := New(Config{Key: "key", Swarm: noSwarm{}, Logger: slog.New(slog.DiscardHandler)})
	for request, want := range map[string]string{"POST /process.Process/Start": `"code":"aborted"`, "GET /files": `"code":504`, healthRoute: `"code":502`} {
		synctest.Test(t, func(t *testing.T) {
			method, path, _ := strings.Cut(request, " ")
			r, w := httptest.NewRequest(method, "http://localhost"+path, nil), httptest.NewRecorder()
			r.Header.Set("X-Access-Token", s.makeToken(envdToken, ""))
			if method == "POST" {
				r.Header.Set("Content-Type", streamType)
			}
			s.ServeHTTP(w, r)
			if !strings.Contains(w.Body.String(), want) || method == "POST" && w.Code != 200 {
				t.Errorf("%s: got %d %s, want %s", request, w.Code, w.Body, want)
			}
		})
	}
}

func TestAFormWritesNoFileUnderAnotherName(t *testing.T) {
	const form = "--b\r\nContent-Disposition: form-data; name=\"file\"; filename=\"a%22b\"\r\n\r\ntext\r\n--b--\r\n"
	for target, isWritten := range map[string]bool{"/files": false, "/files?path=a%22b": true} {
		r := httptest.NewRequest("POST", target, strings.NewReader(form))
		r.Header.Set("Content-Type", "multipart/form-data; boundary=b")
		written := false
		if err := forEachPart(r, func(string, io.Reader) error { written = true; return nil }); written != isWritten || (err == nil) != isWritten {
			t.Errorf("%s: written: %v, %v", target, written, err)
		}
	}
}

func TestListenRefusesAllButLoopback(t *testing.T) {
	for _, address := range []string{"0.0.0.0:0", "[::]:0", "8710"} {
		if _, err := Listen(address); !strings.Contains(fmt.Sprint(err), "not a loopback address") {
			t.Errorf("%s gives %v", address, err)
		}
	}
}

func TestKeyLastsUntilItsFileIsDeleted(t *testing.T) {
	path := filepath.Join(t.TempDir(), "key")
	load := func() string {
		key, err := LoadKey(path)
		if err != nil {
			t.Fatal(err)
		}
		return key
	}
	if first := load(); load() != first || os.Remove(path) != nil || load() == first {
		t.Error("the key does not follow its file")
	}
}

func toRequest(data []byte, isStream bool) (o createOptions, r sandbox.Request, err error) {
	if err = decodeMessage(bytes.NewReader(data), isStream, &o); err == nil {
		r, err = o.toRequest()
	}
	return o, r, err
}

func TestNetworkOptionsBecomeAFence(t *testing.T) {
	for options, want := range map[string]fence.Egress{
		`{}`:                                    fence.Any,
		`{"allow_internet_access":false}`:       fence.None,
		`{"network":{"denyOut":["0.0.0.0/0"]}}`: fence.None,
		`{"network":{"allowOut":[]}}`:           fence.None,
		`{"network":{"allowOut":["a.test"]}}`:   "a.test",
		`{"network":{"allowOut":["192.0.2.1","*.a.test"],"denyOut":["0.0.0.0/0"]}}`: "*.a.test,192.0.2.1/32",
	} {
		if _, r, err := toRequest([]byte(options), false); err != nil || r.Egress != want {
			t.Errorf("%s gives %q, %v", options, r.Egress, err)
		}
	}
}

// FuzzCreate checks that no request with a limit gets an open network.
func FuzzCreate(f *testing.F) {
	f.Fuzz(func(t *testing.T, data []byte, isStream bool) {
		o, r, err := toRequest(data, isStream)
		isLimited := (len(o.Network.AllowOut)+len(o.Network.DenyOut) > 0 || isFalse(o.Internet)) && !slices.Contains(o.Network.AllowOut, allTraffic)
		if err == nil && (r.Timeout < 0 || !r.Egress.IsValid() || isLimited && r.Egress == fence.Any) {
			t.Errorf("got %+v", r)
		}
	})
}
