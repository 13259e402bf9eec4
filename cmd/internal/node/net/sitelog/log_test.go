package sitelog

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/accesslog"
)

var (
	web  = accesslog.Site{Owner: "me", Instance: "web"}
	shop = accesslog.Site{Owner: "me", Instance: "shop"}
	blog = accesslog.Site{Owner: "you", Instance: "blog"}
)

func open(t testing.TB, c Config) *Log {
	l, err := Open(c)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func addMany(l *Log, s accesslog.Site, count int) {
	for n := range count {
		l.Add(s, accesslog.Entry{Path: fmt.Sprint("/", n)})
		if n%500 == 499 {
			l.Flush()
		}
	}
}

// readAll follows the pages of a query.
func readAll(t *testing.T, l *Log, s accesslog.Site, q accesslog.Query) (all []accesslog.Entry) {
	t.Helper()
	for {
		page, err := l.Read(s, q)
		if err != nil || len(page.Entries) > accesslog.PageSize {
			t.Fatalf("%d entries, %v", len(page.Entries), err)
		}
		all = append(all, page.Entries...)
		if !page.More {
			return all
		}
		q = accesslog.Query{After: all[len(all)-1].Time}
	}
}

func sizeOf(t *testing.T, pattern string) (size int64) {
	files, _ := filepath.Glob(pattern)
	for _, file := range files {
		info, err := os.Stat(file)
		if err != nil {
			t.Fatal(err)
		}
		size += info.Size()
	}
	return size
}

// Any text becomes short and printable, stays so, and survives the disk as one entry.
func FuzzEntry(f *testing.F) {
	f.Add(strings.Repeat("é", 300))
	f.Fuzz(func(t *testing.T, text string) {
		parseSegment([]byte(text), time.Time{})
		e := accesslog.Entry{Time: time.Unix(1, 0).UTC(), Client: text, Scheme: text, Host: text, Method: text, Path: text, Protocol: text, Referrer: text, UserAgent: text}.Cleaned()
		all := e.Client + e.Scheme + e.Host + e.Method + e.Path + e.Protocol + e.Referrer + strings.ReplaceAll(e.UserAgent, " ", "")
		if e.Cleaned() != e || len(all) > 1280 || strings.ContainsFunc(all, func(r rune) bool { return r <= ' ' || r > '~' || r == '"' }) {
			t.Errorf("%+v", e)
		}
		line, err := json.Marshal(e)
		if got := parseSegment(line, time.Time{}); err != nil || len(got) != 1 || got[0] != e {
			t.Errorf("%+v became %+v, %v", e, got, err)
		}
	})
}

func TestReadersGetEachEntryOnceAndInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // the clock stands still, so all requests end at one instant
		c := Config{Dir: t.TempDir()}
		l := open(t, c)
		addMany(l, web, 3500)
		addMany(l, shop, 1)
		all := readAll(t, l, web, accesslog.Query{})
		for n, e := range all {
			if e.Path != fmt.Sprint("/", n) || len(all) != 3500 {
				t.Fatalf("entry %d of %d is %+v", n, len(all), e)
			}
		}
		for q, first := range map[accesslog.Query]int{{Tail: 2}: 3498, {Tail: 2500}: 1000, {After: all[9].Time}: 10, {After: all[3496].Time, Tail: 10}: 3497} {
			if got := readAll(t, l, web, q); len(got) != 3500-first || got[0] != all[first] {
				t.Errorf("%+v gives %d entries, want those from %d", q, len(got), first)
			}
		}
		files, _ := filepath.Glob(filepath.Join(c.Dir, "me.web.*"))
		if err := appendFile(files[len(files)-1], []byte(`{"time":"20`)); err != nil { // a crash
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		l = open(t, c)
		l.Add(web, accesslog.Entry{Path: "/later"})
		if got := readAll(t, l, web, accesslog.Query{After: all[3498].Time}); len(got) != 2 || got[1].Path != "/later" {
			t.Errorf("after a restart: %+v", got)
		}
	})
}

func TestAFloodCostsOnlyItsOwnSite(t *testing.T) {
	for name, c := range map[string]Config{"the node's limit": {MaxBytes: 600 << 10}, "the owner's limit": {MaxOwnerSize: 600 << 10}} {
		c.Dir = t.TempDir()
		l := open(t, c)
		addMany(l, blog, 10)
		addMany(l, shop, 10)
		addMany(l, web, 6000)
		if got := readAll(t, l, web, accesslog.Query{Tail: 1}); len(got) != 1 || got[0].Path != "/5999" {
			t.Errorf("%s: the last entry is %+v", name, got)
		}
		if size := sizeOf(t, filepath.Join(c.Dir, "me.*")); size > 600<<10 || size < 300<<10 {
			t.Errorf("%s: %d bytes", name, size)
		}
		if len(readAll(t, l, shop, accesslog.Query{})) != 10 || len(readAll(t, l, blog, accesslog.Query{})) != 10 {
			t.Errorf("%s: another site has lost entries", name)
		}
	}
}

func TestLostEntriesAreCounted(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "log")
	l := open(t, Config{Dir: dir})
	for range maxQueuedOfOwner + 5 {
		l.Add(web, accesslog.Entry{})
	}
	l.Add(blog, accesslog.Entry{})
	if len(readAll(t, l, blog, accesslog.Query{})) != 1 {
		t.Error("one owner has filled the queue of another")
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	l.Add(web, accesslog.Entry{})
	l.Flush()
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	l.Add(web, accesslog.Entry{})
	if got := readAll(t, l, web, accesslog.Query{}); len(got) != 1 || got[0].Dropped != 6 {
		t.Errorf("%+v, want one entry that counts 5 without room and 1 without a disk", got)
	}
}

func TestEntriesExpireWithinSevenDays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Config{Dir: t.TempDir()}
		l := open(t, c)
		for range 8 * 24 {
			l.Add(web, accesslog.Entry{})
			time.Sleep(time.Hour)
			l.Flush()
		}
		if age := time.Since(readAll(t, l, web, accesslog.Query{})[0].Time); age > Retention || age < Retention-segmentSpan {
			t.Errorf("the oldest entry is %v old", age)
		}
		time.Sleep(Retention)
		open(t, c)
		if sizeOf(t, filepath.Join(c.Dir, "*")) > 0 {
			t.Error("a start keeps expired entries")
		}
	})
}

// BenchmarkRecord includes the writing and trimming that Run does beside the requests.
func BenchmarkRecord(b *testing.B) {
	l, r := open(b, Config{Dir: b.TempDir()}), httptest.NewRequest("GET", "https://web.example/assets/app.js?v=3", nil)
	r.Header.Set("User-Agent", "Mozilla/5.0 (X11; Linux x86_64; rv:128.0) Gecko/20100101 Firefox/128.0")
	r.Header.Set("Referer", "https://web.example/")
	for n := 0; b.Loop(); n++ {
		l.Add(web, accesslog.Describe(r, netip.AddrFrom4([4]byte{203, 0, 113, 7}), accesslog.Short))
		if n%1024 == 0 {
			l.Flush()
		}
	}
}
