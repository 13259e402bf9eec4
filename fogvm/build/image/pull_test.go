package image

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"

	"github.com/formthefog/formation/internal/testing/imagetest"
)

func startRegistry(t *testing.T) *imagetest.Registry {
	r := imagetest.NewRegistry()
	t.Cleanup(r.Close)
	return r
}

func pull(t *testing.T, im *Importer, ref string, mode PullMode) *Image {
	t.Helper()
	img, err := im.Pull(t.Context(), ref, mode)
	check(t, err)
	return img
}

func TestPullModes(t *testing.T) {
	im, reg := newImporter(t), startRegistry(t)
	im.Mirrors = map[string]string{"*": reg.Host}
	source := makeImage(items{file("v", "1")})
	must(reg.Push("library/web:1", source))
	_, err := im.Pull(t.Context(), "web:1", PullNever)
	expectRefusal(t, im, err, ErrNotFound, "never")

	var done, total int64
	im.Progress = func(d, all int64) { done, total = d, all }
	first := pull(t, im, "web:1", PullMissing)
	if first.Name != "docker.io/library/web:1@"+must(source.Digest()).String() || first.Config.Cmd[0] != "/app" || done == 0 || done != total {
		t.Errorf("got %+v after %d of %d bytes", first, done, total)
	}
	before := reg.TotalDownloads()
	if again := pull(t, im, "docker.io/library/web:1", PullAlways); toJSON(again) != toJSON(first) || reg.TotalDownloads() != before {
		t.Errorf("got %+v after %d downloads", again, reg.TotalDownloads()-before)
	}
	must(reg.Push("library/web:1", makeImage(items{file("v", "2")})))
	expectTop(t, im, pull(t, im, "web:1", PullMissing), "v=1")
	expectTop(t, im, pull(t, im, "web:1", PullAlways), "v=2")
	reg.Close()
	expectTop(t, im, pull(t, im, "web:1", PullNever), "v=2")
	expectTop(t, im, pull(t, im, first.Name, PullAlways), "v=1")
}

func TestPullChoosesThePlatform(t *testing.T) {
	im, reg := newImporter(t), startRegistry(t)
	var index v1.ImageIndex = empty.Index
	for _, platform := range []string{"unknown/unknown", "windows/" + runtime.GOARCH, "linux/s390x", "linux/" + runtime.GOARCH + "/v9", "linux/" + runtime.GOARCH} {
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: makeImage(items{file("for", platform)}), Platform: must(v1.ParsePlatform(platform))})
	}
	ref := must(reg.Push("web:1", index))
	expectTop(t, im, pull(t, im, ref, PullMissing), "for=linux/"+runtime.GOARCH)
	im = newImporter(t)
	im.Arch = "riscv64"
	_, err := im.Pull(t.Context(), ref, PullMissing)
	expectRefusal(t, im, err, ErrInvalid, "linux/s390x, windows")
}

func TestLogins(t *testing.T) {
	reg := imagetest.NewPrivateRegistry("me", "secret")
	defer reg.Close()
	must(reg.Push("team/web:1", makeImage()))
	saved := formatLogin
	helper := writeFile(t, filepath.Join(t.TempDir(), "docker-credential-test"), "#!/bin/sh\necho '{\"Username\":\"me\",\"Secret\":\"secret\"}'\n", 0o755)
	t.Setenv("PATH", filepath.Dir(helper)+":"+os.Getenv("PATH"))
	for name, c := range map[string]struct{ docker, podman, refusal string }{
		"docker":                            {docker: saved(reg.Host, "secret")},
		"byte-order mark":                   {docker: "\ufeff" + saved(reg.Host, "secret") + "\r\n"},
		"podman beside docker":              {docker: "{}", podman: saved(reg.Host, "secret")},
		"podman beside an old login":        {docker: saved(reg.Host, "old"), podman: saved(reg.Host, "secret")},
		"podman for a namespace":            {podman: saved(reg.Host+"/team", "secret")},
		"credential helper":                 {docker: `{"credsStore":"test"}`},
		"missing helper":                    {docker: `{"credsStore":"absent"}`, refusal: "docker-credential-absent"},
		"wrong password":                    {docker: saved(reg.Host, "wrong"), refusal: "saved login"},
		"a login is not sent to the mirror": {docker: saved("origin.invalid", "secret"), refusal: "no login for " + reg.Host},
	} {
		t.Run(name, func(t *testing.T) {
			im := newImporter(t)
			im.Mirrors = map[string]string{"*": reg.Host}
			writeFile(t, os.ExpandEnv("$DOCKER_CONFIG/config.json"), c.docker, 0o600)
			writeFile(t, os.ExpandEnv("$XDG_RUNTIME_DIR/containers/auth.json"), c.podman, 0o600)
			_, err := im.Pull(t.Context(), "origin.invalid/team/web:1", PullMissing)
			if c.refusal == "" {
				check(t, err)
			} else {
				expectRefusal(t, im, err, ErrDenied, c.refusal)
			}
		})
	}
}

// layoutHandler serves the files of makeLayout as a registry. The tag is index.json.
func layoutHandler(files items) http.HandlerFunc {
	content := map[string]string{"v2": "{}"}
	for _, f := range files {
		content[path.Base(f.Name)] = f.Content
	}
	return func(w http.ResponseWriter, r *http.Request) {
		if text, ok := content[strings.TrimPrefix(path.Base(r.URL.Path), "sha256:")]; ok {
			fmt.Fprint(w, text)
		} else {
			http.NotFound(w, r)
		}
	}
}

// serveLayout starts a layoutHandler, and returns the reference. Requests whose path ends in suffix
// go to fault.
func serveLayout(t *testing.T, files items, suffix string, fault http.HandlerFunc) string {
	_, port := startServer(t, httptest.NewServer, func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, suffix) {
			fault(w, r)
		} else {
			layoutHandler(files)(w, r)
		}
	})
	return "127.0.0.1" + port + "/web:index.json"
}

func sendHalf(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Length", fmt.Sprint(len(plainLayer)))
	fmt.Fprintf(w, "%s", plainLayer[:len(plainLayer)/2])
	w.(http.Flusher).Flush()
}

func TestRegistryFaultsAreExplained(t *testing.T) {
	files, layer := makeLayout(plainLayer, nil), digestOf(plainLayer)
	answer := func(status int, body string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { http.Error(w, body, status) }
	}
	stall := func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }
	for _, c := range []struct {
		suffix string
		fault  http.HandlerFunc
		kind   error
		cause  string
	}{
		{"index.json", http.NotFound, ErrNotFound, "web:index.json"},
		{"index.json", answer(429, ""), ErrRateLimit, "docker login"},
		{"index.json", answerWith(429, "3600"), ErrRateLimit, "try again in 1h0m0s"},
		{layer, answer(503, ""), ErrUnreachable, "503"},
		{"/v2/", answer(501, ""), ErrUnreachable, "501"},
		{"index.json", answer(200, strings.Repeat(" ", maxDocument)), ErrInvalid, "too large"},
		{path.Base(files[2].Name), answer(200, "{}"), ErrInvalid, "does not match"},
		{"/v2/", stall, ErrUnreachable, "timed out"},
		{layer, func(w http.ResponseWriter, r *http.Request) { sendHalf(w, r); stall(w, r) }, ErrUnreachable, "timed out"},
		{layer, func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, r.URL.Path, http.StatusFound) }, ErrUnreachable, "redirects"},
		{layer, sendHalf, ErrUnreachable, "EOF"},
		{layer, http.NotFound, ErrInvalid, "is missing"},
		{layer, answer(200, string(plainLayer[:len(plainLayer)-1])), ErrInvalid, "does not match that digest"},
	} {
		im := newImporter(t)
		if c.cause == "timed out" {
			im.limits.stall = 200 * time.Millisecond
		}
		_, err := im.Pull(t.Context(), serveLayout(t, files, c.suffix, c.fault), PullMissing)
		expectRefusal(t, im, err, c.kind, c.cause)
	}
}

func TestBrokenDownloadIsResumed(t *testing.T) {
	im := newImporter(t)
	ref := serveLayout(t, makeLayout(plainLayer, nil), digestOf(plainLayer), func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Range") == "" {
			sendHalf(w, r)
		} else {
			http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(plainLayer))
		}
	})
	expectTop(t, im, pull(t, im, ref, PullMissing), "a=1")
}

func TestBrokenDownloadIsRepeatedWithoutRanges(t *testing.T) {
	im := newImporter(t)
	ref := serveLayout(t, makeLayout(plainLayer, nil), digestOf(plainLayer), func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Range") == "" {
			sendHalf(w, r)
		} else {
			fmt.Fprintf(w, "%s", plainLayer)
		}
	})
	expectTop(t, im, pull(t, im, ref, PullMissing), "a=1")
}

func TestRefusalsComeBeforeDownloads(t *testing.T) {
	var requests atomic.Int32
	count := func(http.ResponseWriter, *http.Request) { requests.Add(1) }
	other := httptest.NewServer(http.HandlerFunc(count))
	defer other.Close()
	foreign := makeLayout(plainLayer, func(_ *layout, m *v1.Manifest) { m.Layers[0].URLs = []string{other.URL} })
	many := makeLayout(plainLayer, func(_ *layout, m *v1.Manifest) {
		for len(m.Layers) < 5000 {
			m.Layers = append(m.Layers, m.Layers[0])
		}
	})
	for cause, ref := range map[string]string{
		"foreign layer": serveLayout(t, foreign, digestOf(plainLayer), http.NotFound),
		"5000 layers":   serveLayout(t, many, digestOf(plainLayer), count),
	} {
		im := newImporter(t)
		_, err := im.Pull(t.Context(), ref, PullMissing)
		expectRefusal(t, im, err, ErrInvalid, cause)
	}
	if n := requests.Load(); n > 0 {
		t.Errorf("%d layer requests were sent for a refused image, want 0", n)
	}
}

// A kill would leave behind every named file, so none may exist during an import.
func TestInterruptedImportLeavesNothing(t *testing.T) {
	im, reg := newImporter(t), startRegistry(t)
	converted := filepath.Join(t.TempDir(), "converted")
	writeFile(t, filepath.Join(filepath.Dir(converted), "mksquashfs"), fmt.Sprintf("#!/bin/sh\nPATH=%q\nmksquashfs \"$@\" && touch %q\n", os.Getenv("PATH"), converted), 0o755)
	t.Setenv("PATH", filepath.Dir(converted))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	ref := must(reg.Push("web:1", makeImage(lowerLayer, items{file("a", "1")})))
	proxy := serveLayout(t, nil, "", func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, digestOf(plainLayer)) {
			for _, err := os.Stat(converted); err != nil && ctx.Err() == nil; _, err = os.Stat(converted) {
				time.Sleep(5 * time.Millisecond)
			}
			expectNothingLeft(t, im)
			cancel()
		}
		http.Redirect(w, r, "http://"+reg.Host+r.URL.Path, http.StatusFound)
	})
	im.Mirrors = map[string]string{reg.Host: "http://" + path.Dir(proxy)}
	_, err := im.Pull(ctx, ref, PullMissing)
	must(im.Prune()) // the finished layer was kept
	expectRefusal(t, im, err, context.Canceled, "")
}
