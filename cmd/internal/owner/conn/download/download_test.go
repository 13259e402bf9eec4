package download

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

const packageName = "formation_0.0.0~git1.abc_amd64.deb"

var (
	content = bytes.Repeat([]byte("a package\n"), 1000)
	sum     = fmt.Sprintf("%x", sha256.Sum256(content))
	list    = []byte(sum + "  " + packageName + "\n")
)

func writeFile(t *testing.T, path string, data []byte) string {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, data, 0o644)); err != nil {
		t.Fatal(err)
	}
	return filepath.Dir(path)
}

func newFolder(t *testing.T, data []byte) string {
	dir := writeFile(t, filepath.Join(t.TempDir(), "my downloads", packageName), data)
	return writeFile(t, filepath.Join(dir, sumsFile), list)
}

func serve(t *testing.T, h http.HandlerFunc) string {
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	return s.URL + "/v1/"
}

func serveFolder(t *testing.T, dir string) string {
	return serve(t, http.StripPrefix("/v1", http.FileServer(http.Dir(dir))).ServeHTTP)
}

func sendContent(w http.ResponseWriter, r *http.Request) {
	http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(content))
}

// sendHalf promises the whole file.
func sendHalf(w http.ResponseWriter) {
	w.Header().Set("Content-Length", fmt.Sprint(len(content)))
	w.Write(content[:len(content)/2])
	w.(http.Flusher).Flush()
}

func newRelease(t *testing.T, places ...string) *Release {
	return &Release{
		Places: places, CacheDir: t.TempDir(), Sums: map[string]string{packageName: sum},
		patience: patience{silence: time.Minute, pause: time.Millisecond},
	}
}

func wantPackage(t *testing.T, r *Release) File {
	t.Helper()
	f, err := r.Fetch(t.Context(), Package)
	got, _ := os.ReadFile(f.Path)
	if err != nil || !bytes.Equal(got, content) || f.SHA256 != sum || f.Size != int64(len(content)) || filepath.Base(f.Path) != packageName {
		t.Errorf("got %+v with %d bytes: %v", f, len(got), err)
	}
	return f
}

func wantError(t *testing.T, r *Release, item Item, code int, text string) *usererr.Error {
	t.Helper()
	_, err := r.Fetch(t.Context(), item)
	e, ok := errors.AsType[*usererr.Error](err)
	if !ok || e.Code != code || !strings.Contains(e.Text+"\n"+advice.Join(e.Hints, "\n").String(), text) {
		t.Fatalf("got %#v, want the code %d and %q", err, code, text)
	}
	if errors.Is(err, ErrMissing) != (code == api.ExitNotFound) {
		t.Errorf("the cause of %q is %v", err, e.Err)
	}
	return e
}

func TestOnlyTheReleasedFileIsAccepted(t *testing.T) {
	for name, sums := range map[string]map[string]string{"hash": {packageName: sum}, "name": {packageName: ""}, "nothing": nil} {
		t.Run("form knows the "+name, func(t *testing.T) {
			good, bad, cut := newFolder(t, content), newFolder(t, bytes.ToUpper(content)), newFolder(t, content[:10])
			at := func(places ...string) *Release {
				r := newRelease(t, places...)
				r.Sums = sums
				return r
			}
			wantPackage(t, at(good))
			wantPackage(t, at(serveFolder(t, good)))
			wantPackage(t, at(filepath.Join(good, "removed"), bad, serveFolder(t, bad), serveFolder(t, good)))
			for _, place := range []string{bad, cut, serveFolder(t, bad), serveFolder(t, cut)} {
				wantError(t, at(t.TempDir(), place), Package, api.ExitFailed, place+": its SHA-256 is not that of the release")
			}
			wantError(t, at(t.TempDir(), serveFolder(t, t.TempDir())), Package, api.ExitNotFound, PlaceVariable)
			wantError(t, at(good), Base, api.ExitNotFound, "cannot get the base")
		})
	}
}

func TestALinkedHashOverrulesThePlace(t *testing.T) {
	dir := newFolder(t, []byte("other"))
	writeFile(t, filepath.Join(dir, sumsFile), fmt.Appendf(nil, "%x  %s\n", sha256.Sum256([]byte("other")), packageName))
	wantError(t, newRelease(t, dir), Package, api.ExitFailed, "SHA-256")
}

func TestThePackagedFormTakesOnlyItsOwnVersion(t *testing.T) {
	r := newRelease(t, newFolder(t, content))
	r.Sums = map[string]string{"formation_2.0.0_amd64.deb": ""}
	wantError(t, r, Package, api.ExitNotFound, "formation_2.0.0_amd64.deb")
}

func TestTheListNeedsAProtectedWay(t *testing.T) {
	request := func(address string) *http.Request {
		u, err := url.Parse(address)
		if err != nil {
			t.Fatal(err)
		}
		return &http.Request{URL: u}
	}
	for _, c := range []struct {
		from, to string
		ok       bool
	}{
		{"https://a.test", "https://b.test", true},
		{"http://127.0.0.1:1", "http://[::1]:2", true},
		{"http://localhost", "https://b.test", true},
		{"http://localhost", "http://localhost.b.test", false},
		{"https://a.test", "http://a.test", false},
		{"https://a.test", "http://127.0.0.1", false},
	} {
		if err := checkSumsRedirect(request(c.to), []*http.Request{request(c.from)}); (err == nil) != c.ok {
			t.Errorf("%s to %s: %v", c.from, c.to, err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // so that no request can leave
	if _, err := openSums(ctx, "http://a.test"); !errors.Is(err, errUnprotected) {
		t.Errorf("plain HTTP: %v", err)
	}
}

func TestConcurrentCallsDownloadOnceAndDropOlderFiles(t *testing.T) {
	var requests atomic.Int32
	r := newRelease(t, serve(t, func(w http.ResponseWriter, r *http.Request) { requests.Add(1); sendContent(w, r) }))
	cache := writeFile(t, filepath.Join(r.CacheDir, "package", "formation_0_amd64.deb"), nil)
	var calls sync.WaitGroup
	for range 3 {
		calls.Go(func() { wantPackage(t, r) })
	}
	calls.Wait()
	if left, err := os.ReadDir(cache); err != nil || len(left) != 1 || requests.Load() != 1 {
		t.Errorf("%d requests left %v: %v", requests.Load(), left, err)
	}
	writeFile(t, wantPackage(t, r).Path, []byte("damaged in the cache"))
	wantPackage(t, r)
	r.Places = nil
	wantPackage(t, r)
}

func TestAnInterruptedDownloadContinues(t *testing.T) {
	ranges := make(chan string, 10)
	r := newRelease(t, serve(t, func(w http.ResponseWriter, r *http.Request) {
		ranges <- r.Header.Get("Range")
		if r.Header.Get("Range") != "" {
			sendContent(w, r)
			return
		}
		sendHalf(w)
		<-r.Context().Done()
	}))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_, err := r.Fetch(progress.WithObserver(ctx, func(e progress.Event) {
		if e.Type == progress.TypeBytes && e.Done*2 == e.Total {
			cancel()
		}
	}), Package)
	if !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	wantPackage(t, r)
	if got := []string{<-ranges, <-ranges}; !slices.Equal(got, []string{"", "bytes=5000-"}) {
		t.Errorf("requested %q", got)
	}
}

func TestAFailedRequestIsRepeated(t *testing.T) {
	for name, fail := range map[string]func(http.ResponseWriter){
		"cut":  sendHalf,
		"busy": func(w http.ResponseWriter) { w.WriteHeader(http.StatusServiceUnavailable) },
	} {
		for _, knowsRanges := range []bool{true, false} {
			t.Run(fmt.Sprint(name, knowsRanges), func(t *testing.T) {
				var requests atomic.Int32
				wantPackage(t, newRelease(t, serve(t, func(w http.ResponseWriter, r *http.Request) {
					if requests.Add(1) == 1 {
						fail(w)
					} else if knowsRanges {
						sendContent(w, r)
					} else {
						w.Write(content)
					}
				})))
			})
		}
	}
}

func TestAnyLeftoverPartEndsWell(t *testing.T) {
	for _, part := range [][]byte{content, []byte("wrong"), append(slices.Clone(content), 'x')} {
		r := newRelease(t, serve(t, sendContent))
		writeFile(t, filepath.Join(r.CacheDir, "package", sum+".part"), part)
		wantPackage(t, r)
	}
}

func TestABadServerIsGivenUp(t *testing.T) {
	cutting := serve(t, func(w http.ResponseWriter, _ *http.Request) { sendHalf(w) })
	e := wantError(t, newRelease(t, strings.Replace(cutting, "//", "//me:secret@", 1)), Package, api.ExitUnreachable, "repeat the command")
	if strings.Contains(e.Text, "secret") {
		t.Errorf("%q shows the password", e.Text)
	}
	silent := newRelease(t, serve(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }))
	silent.patience.silence = 10 * time.Millisecond
	wantError(t, silent, Package, api.ExitUnreachable, "stopped sending")
	huge := serve(t, func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Content-Length", fmt.Sprint(maxSize+1)) })
	wantError(t, newRelease(t, huge), Package, api.ExitFailed, "larger than")
}

func TestWhereAReleasedFormLooks(t *testing.T) {
	const published = "https://a.test/v1"
	installed := writeFile(t, filepath.Join(t.TempDir(), recordFile), []byte("/my downloads\n"))
	unpacked := newFolder(t, content)
	for _, c := range []struct {
		dir, url, chosen string
		want             []string
	}{
		{installed, published, "", []string{"/my downloads", published}},
		{installed, published, "/chosen", []string{"/chosen"}},
		{unpacked, "", "", []string{unpacked}},
		{t.TempDir(), "", "", nil},
	} {
		r := locate(filepath.Join(c.dir, "form"), packageName+"="+sum+",b=", c.url, c.chosen)
		if !slices.Equal(r.Places, c.want) || r.Sums[packageName] != sum || len(r.Sums) != 2 {
			t.Errorf("%+v: got %+v", c, r)
		}
	}
}

func TestAFormInACheckoutTakesTheLatestBuild(t *testing.T) {
	root := t.TempDir()
	own := func() *Release { return locate(filepath.Join(root, "bin/form"), "", "", "") }
	wantError(t, own(), Package, api.ExitNotFound, "not installed from a release")
	writeFile(t, filepath.Join(root, "scripts/package/nfpm.yaml"), nil)
	wantError(t, own(), Package, api.ExitNotFound, "make -C "+root+" deb")

	writeFile(t, filepath.Join(root, "dist", packageName), content)
	deb := wantPackage(t, own()).Path
	release := writeFile(t, filepath.Join(root, "dist/release", packageName), content)
	writeFile(t, filepath.Join(release, sumsFile), list)
	for age, want := range map[time.Duration]string{time.Hour: filepath.Join(release, packageName), -time.Hour: deb} {
		if err := os.Chtimes(deb, time.Time{}, time.Now().Add(-age)); err != nil {
			t.Fatal(err)
		}
		if got := wantPackage(t, own()).Path; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func FuzzSums(f *testing.F) {
	f.Add(list)
	f.Add([]byte(sum + " *a\r\n\n" + sum + "  b"))
	f.Fuzz(func(t *testing.T, text []byte) {
		sums, _ := parseSums(text)
		for name, sum := range sums {
			if !filepath.IsLocal(name) || filepath.Base(name) != name || len(sum) != 64 {
				t.Errorf("accepted %q with the hash %q", name, sum)
			}
		}
	})
}
