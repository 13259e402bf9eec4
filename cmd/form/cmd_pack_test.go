package main

import (
	"bytes"
	"encoding/json"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// wordListener is a stderr that signals when a word is written.
type wordListener struct {
	mu    sync.Mutex
	b     bytes.Buffer
	word  string
	heard chan struct{}
}

func (l *wordListener) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	before := strings.Contains(l.b.String(), l.word)
	l.b.Write(p)
	if !before && strings.Contains(l.b.String(), l.word) {
		close(l.heard)
	}
	return len(p), nil
}

func TestFormWaitsForALockedStore(t *testing.T) {
	h := newHome(t)
	s, err := store.Open(store.Config{Dir: kit.DefaultDir("", os.Getenv).Store()})
	must(t, err)
	h.wantTimeout("pack ls", "another form")
	talk := &wordListener{word: "another form process is using the pack store", heard: make(chan struct{})}
	var out bytes.Buffer
	done := make(chan int, 1)
	go func() { done <- run([]string{"pack", "ls", "--json"}, strings.NewReader(""), &out, talk) }()
	select {
	case <-talk.heard:
	case code := <-done:
		t.Fatalf("form exited with %d before the store was unlocked: %q", code, talk.b.String())
	}
	must(t, s.Close())
	if code := <-done; code != api.ExitOK || out.String() != "[]\n" {
		t.Errorf("after the store was unlocked: exit %d, %q, %q", code, out.String(), talk.b.String())
	}
}

func TestNeededBaseIsNotRemoved(t *testing.T) {
	base, pack, other := cid.MustParse(somePack), cid.MustParse("bafyreigh2akiscaildcqabsyg3dfr6chu3fgpregiymsck7e7aqa4s52zy"), cid.Undef
	list := []store.Info{{CID: base, Kind: "base"}, {CID: pack, Kind: "pack", Name: "web", Base: base}, {Kind: "base", Base: other}}
	for _, tc := range []struct {
		gone []cid.Cid
		ok   bool
	}{{nil, true}, {[]cid.Cid{pack}, true}, {[]cid.Cid{base, pack}, true}, {[]cid.Cid{pack, base}, true}, {[]cid.Cid{base}, false}} {
		if err := refuseNeededBases(list, tc.gone); (err == nil) != tc.ok || err != nil && exitOf(err) != api.ExitFailed {
			t.Errorf("%v: %v", tc.gone, err)
		}
	}
}

// The JSON of inspect follows the common rules: seconds, peer IDs, no null lists, no secrets.
func TestInspectJSON(t *testing.T) {
	id := cid.MustParse(somePack)
	author := stmt.KeyOf(testKey(1))
	full := &rootnode.Root{
		Name: "web", Base: id, Author: author[:], Salt: []byte("salt"),
		Run: rootnode.RunConfig{
			Users:  []rootnode.User{{Name: "u", PasswordHash: "$6$x"}},
			Health: &rootnode.Health{Kind: "tcp", Port: 80, Interval: 1500, Timeout: 2000, Retries: 3},
		},
	}
	for name, v := range map[string]any{
		"pack":     newPackJSON(id, full),
		"bare":     newPackJSON(id, &rootnode.Root{Base: id}),
		"base":     baseJSON{Base: &rootnode.Base{}, Packages: lists.OrEmpty[string](nil)},
		"no lists": lists.OrEmpty[rootnode.Port](nil),
	} {
		b, err := json.Marshal(v)
		// A missing entry has a null root, which is not a list.
		text := strings.ReplaceAll(string(b), `"root":null`, "")
		if err != nil || strings.Contains(text, "null") || strings.Contains(text, "$6$") || strings.Contains(text, "_ms") || strings.Contains(text, "salt") {
			t.Errorf("%s: %s, %v", name, text, err)
		}
	}
	b, err := json.Marshal(newPackJSON(id, full))
	must(t, err)
	for _, want := range []string{
		`"author":"` + author.String() + `"`, `"interval_seconds":1.5`, `"timeout_seconds":2`, `"layers":[]`, `"env":[]`,
		`"ssh_authorized_keys":[]`, `"password_hash":"[redacted]"`, `"cid":"` + somePack + `"`,
	} {
		if strings.Count(string(b), want) != 1 {
			t.Errorf("want %s exactly once in %s", want, b)
		}
	}
}

func TestPruneKeepsTheNewestOfEachName(t *testing.T) {
	day := func(n int) time.Time { return time.Date(2026, 1, n, 0, 0, 0, 0, time.UTC) }
	list := []store.Info{
		{Kind: "pack", Name: "web", Added: day(1)}, {Kind: "pack", Name: "web", Added: day(4)},
		{Kind: "pack", Name: "web", Added: day(3)}, {Kind: "pack", Name: "db", Added: day(2)},
		{Kind: "base", Name: "debian:12", Added: day(1)},
	}
	for _, c := range []struct {
		keep int
		gone []int // days, newest first
	}{{3, nil}, {2, []int{1}}, {1, []int{3, 1}}, {0, []int{4, 3, 2, 1}}} {
		old := surplusPacks(list, c.keep)
		var got []int
		for _, i := range old {
			got = append(got, i.Added.Day())
		}
		if !slices.Equal(got, c.gone) {
			t.Errorf("--keep %d removed the packs of days %v, want %v", c.keep, got, c.gone)
		}
	}
}

func TestAFailedFetchNamesThePackOnce(t *testing.T) {
	h := newHome(t)
	h.daemon.listen(t)
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Holds: []string{somePack}, Addrs: h.daemon.addrs}))
	if talk := h.wantMessage("pack pull "+somePack, api.ExitNotFound, "no peer has it"); strings.Count(talk, "fetch "+somePack) != 1 {
		t.Error(talk)
	}
}
