package image

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

func answerWith(status int, retryAfter string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Retry-After", retryAfter)
		w.WriteHeader(status)
	}
}

func TestPullOutlastsShortTrouble(t *testing.T) {
	files, layer := makeLayout(plainLayer, nil), digestOf(plainLayer)
	drop := func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }
	stall := func(w http.ResponseWriter, r *http.Request) { sendHalf(w, r); <-r.Context().Done() }
	for name, c := range map[string]struct {
		suffix string
		faults []http.HandlerFunc
		note   string
	}{
		"greeting":    {"/v2/", []http.HandlerFunc{drop, answerWith(502, "")}, "502"},
		"Retry-After": {"index.json", []http.HandlerFunc{answerWith(429, "1")}, "trying again in 1s"},
		"no HEAD":     {"index.json", []http.HandlerFunc{answerWith(405, "")}, ""},
		"restart":     {layer, []http.HandlerFunc{sendHalf, drop, answerWith(503, ""), answerWith(503, "")}, "503"},
		"stall":       {layer, []http.HandlerFunc{stall}, "timed out"},
	} {
		t.Run(name, func(t *testing.T) {
			im, notes := newImporter(t), ""
			im.Notify = func(text string) { notes += text + "\n" }
			if name == "stall" {
				im.limits.stall = 2 * time.Second
			}
			var requests atomic.Int32
			start := time.Now()
			expectTop(t, im, pull(t, im, serveLayout(t, files, c.suffix, func(w http.ResponseWriter, r *http.Request) {
				if n := int(requests.Add(1)); n <= len(c.faults) {
					c.faults[n-1](w, r)
				} else {
					layoutHandler(files)(w, r)
				}
			}), PullMissing), "a=1")
			if !strings.Contains(notes, c.note) || name == "Retry-After" && time.Since(start) < time.Second {
				t.Errorf("after %v, the notes are:\n%s", time.Since(start), notes)
			}
		})
	}
}

func TestInterruptedDownloadAsksForANewLink(t *testing.T) {
	var links atomic.Int32
	_, storage := startServer(t, httptest.NewServer, func(w http.ResponseWriter, r *http.Request) {
		if resumes := r.Header.Get("Range") != ""; resumes != (r.URL.RawQuery == "2") {
			w.WriteHeader(http.StatusForbidden)
		} else if resumes {
			http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(plainLayer))
		} else {
			sendHalf(w, r)
		}
	})
	im := newImporter(t)
	expectTop(t, im, pull(t, im, serveLayout(t, makeLayout(plainLayer, nil), digestOf(plainLayer), func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, fmt.Sprintf("http://127.0.0.1%s/x?%d", storage, links.Add(1)), http.StatusTemporaryRedirect)
	}), PullMissing), "a=1")
}

func TestRetryAfterMayBeADate(t *testing.T) {
	h := http.Header{"Date": {"Wed, 21 Oct 2015 07:28:00 GMT"}, "Retry-After": {"Wed, 21 Oct 2015 07:28:07 GMT"}}
	if got := parseRetryAfter(h); got != 7*time.Second {
		t.Errorf("got %v", got)
	}
}

func TestFailedPullKeepsItsFinishedLayers(t *testing.T) {
	for _, then := range []string{"pull again", "damage", "prune"} {
		t.Run(then, func(t *testing.T) {
			im, reg := newImporter(t), startRegistry(t)
			ref := must(reg.Push("web:1", makeImage(lowerLayer, items{file("a", "1")})))
			_, broken := startServer(t, httptest.NewServer, func(w http.ResponseWriter, r *http.Request) {
				if path.Base(r.URL.Path) == digestOf(plainLayer) {
					w.WriteHeader(http.StatusServiceUnavailable)
				} else {
					http.Redirect(w, r, "http://"+reg.Host+r.URL.Path, http.StatusFound)
				}
			})
			if _, err := im.Pull(t.Context(), "127.0.0.1"+broken+"/web:1", PullMissing); !errors.Is(err, ErrUnreachable) {
				t.Fatal(err)
			}
			downloads := 2
			switch then {
			case "pull again":
				downloads = 1
			case "damage":
				kept := listFiles(im.CacheDir)[0]
				check(t, os.WriteFile(kept, bytes.ToUpper(must(os.ReadFile(kept))), 0o600))
			case "prune":
				must(im.Prune())
				expectNothingLeft(t, im)
			}
			expectTop(t, im, pull(t, im, ref, PullMissing), "a=1")
			if n := reg.Downloads(must(v1.NewHash(digestOf(makeTar(lowerLayer...))))); n != downloads {
				t.Errorf("the lower layer was downloaded %d times, want %d", n, downloads)
			}
			if files := strings.Join(listFiles(im.CacheDir), " "); strings.Contains(files, "blob-") {
				t.Errorf("a download outlived the successful pull: %s", files)
			}
		})
	}
}

func TestCancellationEndsThePause(t *testing.T) {
	im := newImporter(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	im.Notify = func(string) { cancel() }
	start := time.Now()
	_, err := im.Pull(ctx, serveLayout(t, nil, "/v2/", answerWith(503, "110")), PullMissing)
	expectRefusal(t, im, err, context.Canceled, "")
	if time.Since(start) > 100*time.Second {
		t.Error("the pull sat out its pause")
	}
}

func TestUnchangedImageCostsNoPull(t *testing.T) {
	im, reg := newImporter(t), startRegistry(t)
	must(reg.Push("web:1", makeImage(items{file("a", "1")})))
	var mu sync.Mutex
	var methods []string
	_, port := startServer(t, httptest.NewServer, func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		if strings.Contains(r.URL.Path, "/manifests/") {
			methods = append(methods, r.Method)
		}
		http.Redirect(w, r, "http://"+reg.Host+r.URL.Path, http.StatusTemporaryRedirect)
	})
	for range 2 {
		expectTop(t, im, pull(t, im, "127.0.0.1"+port+"/web:1", PullAlways), "a=1")
	}
	if want := []string{"HEAD", "GET", "HEAD"}; !slices.Equal(methods, want) {
		t.Errorf("the manifest was requested with %q, want %q", methods, want)
	}
}
