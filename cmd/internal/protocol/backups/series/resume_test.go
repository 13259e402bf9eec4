package series

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/s3test"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// failingPlace counts the bytes of its objects, and is unavailable once it has moved limit of them.
type failingPlace struct {
	memoryPlace
	moved, limit int
}

func (p *failingPlace) move(n int) error {
	if p.moved += n; p.moved > p.limit {
		return place.ErrUnavailable
	}
	return nil
}

func (p *failingPlace) Put(ctx context.Context, name string, data []byte) error {
	if err := p.move(len(data)); err != nil {
		return err
	}
	return p.memoryPlace.Put(ctx, name, data)
}

func (p *failingPlace) Get(ctx context.Context, name string, limit int64) ([]byte, error) {
	data, err := p.memoryPlace.Get(ctx, name, limit)
	return data, errors.Join(err, p.move(len(data)))
}

// imageOfPages has a full bundle in each of three pages.
func imageOfPages() image {
	m := imageOf(0, 0)
	for n := range int64(3 * bundleSize / BlockSize) {
		m.blocks[n%3*pageBlocks+n/3] = uint64(2*n + 1)
	}
	return m
}

func TestAnInterruptedBackupContinues(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		meanwhile func(Series)
		bundles   int // that the second attempt sends
	}{
		"alone":                      {func(Series) {}, 1},
		"after another node's sweep": {func(s Series) { _ = s.Sweep(ctx, stmt.KeyOf(nodeB)) }, 1}, // it is ErrBusy
		"without its mark":           {func(s Series) { must(t, s.deleteMarks()) }, 3},
		"with a damaged draft":       {func(s Series) { must(t, os.Truncate(s.DraftFile, 100)) }, 3},
	} {
		p, m, h := &failingPlace{memoryPlace: memoryPlace{}, limit: 5 * bundleSize / 2}, imageOfPages(), newHost(nodeA)
		s := seriesIn(p)
		s.DraftFile = filepath.Join(t.TempDir(), "draft")
		if _, err := h.write(s, m, false); !MayContinue(ctx, err) {
			t.Fatal(err)
		}
		p.moved, p.limit, m.blocks[0] = 0, 1<<40, 1001 // the disk has changed since
		c.meanwhile(s)
		b, err := h.write(s, m, false)
		must(t, err)
		if p.moved/bundleSize != c.bundles {
			t.Errorf("%s: the second attempt has moved %d bytes, want %d bundles", name, p.moved, c.bundles)
		}
		must(t, s.Prune(ctx, stmt.KeyOf(nodeA), Keep{Last: 1}))
		must(t, restores(s, b.ID, m))
		if _, err := os.Stat(s.DraftFile); err == nil {
			t.Errorf("%s: the draft is left", name)
		}
	}
}

func (s Series) deleteMarks() error { return s.requireNoWriter(ctx, stmt.KeyOf(nodeA)) }

func TestAnInterruptedDownloadContinues(t *testing.T) {
	t.Parallel()
	p, dir := &failingPlace{memoryPlace: memoryPlace{}, limit: 1 << 40}, t.TempDir()
	b, err := newHost(nodeA).write(seriesIn(p), imageOfPages(), false)
	must(t, err)
	download := func(limit int) error {
		p.moved, p.limit = 0, limit
		r, err := seriesIn(p).NewReader(owner, t.TempDir())
		must(t, err)
		defer r.Close()
		must(t, r.ResumeIn(dir))
		_, err = r.Download(ctx, b.ID)
		return err
	}
	if err := download(5 * bundleSize / 2); !errors.Is(err, place.ErrUnavailable) {
		t.Fatal(err)
	}
	must(t, download(3*bundleSize/2))
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("the download leaves %v, %v", left, err)
	}
}

// badDay stands before a store. It fails a tenth of the requests as late as it can, and all during one outage.
type badDay struct {
	store           http.Handler
	travelled       atomic.Int64
	outageAt        int64 // bytes
	outage          time.Duration
	once            sync.Once
	downUntil, open atomic.Int64
	wasParallel     atomic.Bool
}

type countingWriter struct {
	http.ResponseWriter
	day  *badDay
	left int
}

func (w *countingWriter) Write(p []byte) (int, error) {
	if w.left -= len(p); w.left < 0 {
		panic(http.ErrAbortHandler)
	}
	w.day.travelled.Add(int64(len(p)))
	return w.ResponseWriter.Write(p)
}

func (d *badDay) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	defer d.open.Add(-1)
	if d.open.Add(1) > 1 {
		d.wasParallel.Store(true)
	}
	if d.travelled.Add(max(r.ContentLength, 0)) > d.outageAt {
		d.once.Do(func() { d.downUntil.Store(time.Now().Add(d.outage).UnixNano()) })
	}
	out := &countingWriter{w, d, 1 << 30}
	switch isDown, fails := time.Now().UnixNano() < d.downUntil.Load(), rand.N(10) == 0; {
	case isDown:
		panic(http.ErrAbortHandler)
	case fails && r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/data/"):
		out.left = rand.N(bundleSize)
	case fails:
		if _, err := io.Copy(io.Discard, r.Body); err == nil {
			http.Error(w, "", http.StatusServiceUnavailable)
		}
		return
	}
	d.store.ServeHTTP(out, r)
}

func TestBackupAndRestoreOutlastABadDay(t *testing.T) {
	t.Parallel()
	a := s3test.Start(t)
	size, outage, most := int64(64<<20), time.Second, 3.0 // chance decides much among eight objects
	if testtier.All() {
		size, outage, most = 2<<30, 2*time.Minute, 1.3
	}
	m := image{size: size, blocks: map[int64]uint64{}, pack: "one"}
	for i := range size / BlockSize {
		m.blocks[i] = uint64(2*i + 1)
	}
	store, err := url.Parse(a.Endpoint)
	must(t, err)
	through := func(what string, transfer func(Series) error) {
		day, began := &badDay{store: httputil.NewSingleHostReverseProxy(store), outageAt: size / 2, outage: outage}, time.Now()
		proxy := httptest.NewServer(day)
		defer proxy.Close()
		a.Endpoint = proxy.URL
		bucket, err := place.OpenS3(a, nil)
		must(t, err)
		defer bucket.Close()
		must(t, transfer(seriesIn(bucket)))
		ratio := float64(day.travelled.Load()) / float64(size)
		t.Logf("the %s of %d MiB took %v; %.2f times its bytes travelled", what, size>>20, time.Since(began).Round(time.Second), ratio)
		if ratio > most || day.downUntil.Load() == 0 || what == "restore" && !day.wasParallel.Load() {
			t.Errorf("want at most %.1f times the bytes, an outage, and several requests at once", most)
		}
	}
	var b Backup
	through("backup", func(s Series) (err error) {
		b, err = newHost(nodeA).write(s, m, false)
		return err
	})
	through("restore", func(s Series) error { return restores(s, b.ID, m) })
}
