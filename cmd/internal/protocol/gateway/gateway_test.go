package gateway

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

const someCID = "bafyreib7aedmn7itmd3lqhf5ppf34zat37iiw7yk5yxkje3td6w73aztrq"

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func openStore(t *testing.T) *store.Store {
	s := must(store.Open(store.Config{Dir: t.TempDir()}))
	t.Cleanup(func() { must(0, s.Close()) })
	return s
}

func putPack(t *testing.T, s *store.Store, name string) *store.Share {
	image := func(kind string) rootnode.Entry {
		file := filepath.Join(t.TempDir(), kind)
		must(0, os.WriteFile(file, []byte(kind), 0o600))
		return must(s.AddImage(t.Context(), file, kind, "raw"))
	}
	key := ed25519.NewKeyFromSeed(make([]byte, 32))
	base := must(s.PutBase(t.Context(), rootnode.Base{Name: "test:1", Kernel: image("kernel"), Rootfs: image("rootfs")}, key))
	return must(s.Share(must(s.PutPack(t.Context(), rootnode.Root{
		Name: name, Base: base, Layers: []rootnode.Entry{image("layer")}, Run: rootnode.RunConfig{VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30},
	}, key))))
}

func TestPullFromAGatewayThatMisbehaves(t *testing.T) {
	origin := openStore(t)
	pack, other := putPack(t, origin, "web"), putPack(t, origin, "other")
	blocks := origin.NewSubset([]*store.Share{pack, other})
	elsewhere := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("a redirect to another HTTP server was followed") }))
	t.Cleanup(elsewhere.Close)
	// A fault sees each request with its number, and reports whether it has answered.
	type fault func(w http.ResponseWriter, r *http.Request, n int64) bool
	answer := func(code int) fault {
		return func(w http.ResponseWriter, _ *http.Request, _ int64) bool { w.WriteHeader(code); return true }
	}
	send := func(data []byte) fault {
		return func(w http.ResponseWriter, _ *http.Request, _ int64) bool { _, _ = w.Write(data); return true } // the client may hang up
	}
	atThird := func(f fault) fault {
		return func(w http.ResponseWriter, r *http.Request, n int64) bool { return n == 3 && f(w, r, n) }
	}
	name := func(root string) fault {
		return func(w http.ResponseWriter, _ *http.Request, _ int64) bool {
			w.Header().Set(RootHeader, root)
			return false
		}
	}
	for what, tc := range map[string]struct {
		cid   cid.Cid
		fault fault
		exit  int
	}{
		"it is busy once":     {pack.Root, atThird(answer(429)), api.ExitOK},
		"it hangs up once":    {pack.Root, atThird(func(http.ResponseWriter, *http.Request, int64) bool { panic(http.ErrAbortHandler) }), api.ExitOK},
		"it stalls once":      {pack.Root, atThird(func(_ http.ResponseWriter, r *http.Request, _ int64) bool { <-r.Context().Done(); return true }), api.ExitOK},
		"it stays broken":     {pack.Root, answer(502), api.ExitUnreachable},
		"it lacks a block":    {pack.Root, atThird(answer(404)), api.ExitNotFound},
		"it forbids":          {pack.Root, answer(403), api.ExitNotAllowed},
		"it sends a web page": {pack.Root, send([]byte("<html>")), api.ExitUsage},
		"it sends too much":   {pack.Root, atThird(send(bytes.Repeat([]byte{1}, 2*store.MaxChunk))), api.ExitUsage},
		"it names the root":   {pack.Pack, name(pack.Root.String()), api.ExitOK},
		"it names no root":    {pack.Pack, name(""), api.ExitUsage},
		"it names another":    {pack.Pack, name(other.Root.String()), api.ExitUsage},
		"it redirects": {pack.Root, func(w http.ResponseWriter, r *http.Request, _ int64) bool {
			http.Redirect(w, r, elsewhere.URL, http.StatusFound)
			return true
		}, api.ExitUnreachable},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			var n atomic.Int64
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if !tc.fault(w, r, n.Add(1)) {
					_, _ = io.Copy(w, bytes.NewReader(must(blocks.Get(r.Context(), must(cid.Decode(path.Base(r.URL.Path))))))) // the client may hang up
				}
			}))
			defer server.Close()
			s := openStore(t)
			address := strings.Replace(server.URL, "://", "://user:tulip@", 1) + "/ipfs/" + tc.cid.String()
			got, err := pull(t.Context(), s.Pull, address, patience{request: 2 * time.Second, firstPause: time.Millisecond, maxPause: time.Millisecond, attempts: 3})
			var explained *usererr.Error
			if tc.exit == api.ExitOK && (err != nil || got != pack.Pack) || tc.exit != api.ExitOK && (!errors.As(err, &explained) || explained.Code != tc.exit || strings.Contains(err.Error(), "tulip")) {
				t.Errorf("got %s, %v; want exit code %d", got, err, tc.exit)
			}
			if pins := must(s.Pins(t.Context())); (len(pins) > 0) != (tc.exit == api.ExitOK) {
				t.Errorf("the store has pinned %v", pins)
			}
		})
	}
}

func TestURLs(t *testing.T) {
	for text, want := range map[string]string{
		"http://127.0.0.1:3003/ipfs/" + someCID:                  "http://127.0.0.1:3003",
		"https://example.org/a/ipfs/" + someCID + "/?format=car": "https://example.org/a",
		"https://" + someCID + ".ipfs.example.org/":              "https://example.org",
		"https://example.org/ipfs/" + someCID + "/layers":        "invalid",
		"https://example.org/ipfs/bafkqaaa":                      "invalid",
		"https://docs.ipfs.example.org/":                         "other",
		"https://example.org/":                                   "other",
		"example.org/ipfs/" + someCID:                            "other",
	} {
		got := "other"
		if gateway, id, err := parseURL(text); err == nil && id.String() == someCID {
			got = gateway.String()
		} else if IsURL(text) {
			got = "invalid"
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}

func FuzzParseURL(f *testing.F) {
	f.Add("http://127.0.0.1:3003/ipfs/" + someCID)
	f.Add("https://" + someCID + ".ipfs.example.org")
	f.Fuzz(func(t *testing.T, text string) {
		if gateway, id, err := parseURL(text); err == nil && (!IsURL(text) || gateway.Host == "" || store.CheckCID(id) != nil) {
			t.Errorf("%q gives %s and %s", text, gateway, id)
		}
	})
}
