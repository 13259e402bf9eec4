package usage

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/usage/report"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/receipt"
	"github.com/formthefog/formation/crdt/stmt"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func testKey(n byte) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n}, 32)) }

var (
	network = stmt.NewNetworkID("test", stmt.Key{})
	owner   = stmt.KeyOf(testKey(9))
	start   = time.Now().Add(-24 * time.Hour).Truncate(time.Hour)
)

func hour(n int) time.Time { return start.Add(time.Duration(n) * time.Hour) }

// node signs whatever history the test gives it, and serves it in pages of two receipts.
type node struct {
	source
	cpu    []uint64 // seconds in each closed hour
	server *httptest.Server
}

func newNode(t *testing.T, number byte, cpu ...uint64) *node {
	n := &node{key: stmt.KeyOf(testKey(number)), name: fmt.Sprint("node", number), cpu: cpu}
	n.server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var answer any = api.Self{}
		if r.URL.Path != "/v1/node" {
			raws, first := n.sign(t, testKey(number)), 1
			if r.URL.Query().Get("since") == "" {
				first, _ = strconv.Atoi(r.URL.Query().Get("from"))
			}
			page := api.ReceiptPage{Receipts: raws[first-1:]}
			if len(page.Receipts) > 2 {
				page = api.ReceiptPage{Receipts: page.Receipts[:2], Next: uint64(first + 2)}
			}
			answer = page
		}
		must(t, json.NewEncoder(w).Encode(answer))
	}))
	t.Cleanup(n.server.Close)
	c := api.NewClient(func(context.Context) (net.Conn, error) { return net.Dial("tcp", n.server.Listener.Addr().String()) })
	t.Cleanup(c.Close)
	n.connect = func(context.Context) (*api.Client, error) { return c, nil }
	return n
}

func (n *node) sign(t *testing.T, key ed25519.PrivateKey) (raws [][]byte) {
	var prev stmt.ID
	for i := range len(n.cpu) + 1 {
		r := receipt.Receipt{Network: network, Owner: owner, Seq: uint64(i + 1), Prev: prev, From: hour(i).Unix(), To: hour(i + 1).Unix(), Open: i == len(n.cpu)}
		if !r.Open {
			r.Lines = []receipt.Line{{Instance: strings.Repeat("a", 32), Source: receipt.Measured, CPUMillis: 1000 * n.cpu[i]}}
		}
		s, err := receipt.Sign(key, r)
		must(t, err)
		raws, prev = append(raws, s.Raw), s.ID
	}
	return raws
}

// kit is an owner's machine.
type kit struct {
	t   *testing.T
	dir string
	now time.Time
}

func newKit(t *testing.T) *kit { return &kit{t, t.TempDir(), hour(4)} }

// want sums the nodes' receipts, and compares "SECONDS EXIT CODES…".
func (k *kit) want(want string, since time.Time, nodes ...*node) report.Report {
	k.t.Helper()
	c := collector{network: network, owner: owner, asksAll: true, now: k.now}
	for _, n := range nodes {
		c.sources = append(c.sources, n.source)
	}
	r, err := c.collect(k.t.Context(), report.Query{Since: since, By: []string{"node"}}, k.dir)
	must(k.t, err)
	got := fmt.Sprint(r.Total.CPUSeconds, client.ExitCode(Incomplete(r.Problems)))
	for _, p := range r.Problems {
		got += " " + string(p.Code)
	}
	if got != want || r.Complete != (len(r.Problems) == 0) {
		k.t.Fatalf("got %q, want %q: %v", got, want, r.Problems)
	}
	return r
}

func TestASumThatLacksANodeSaysSo(t *testing.T) {
	k, a, b, unused := newKit(t), newNode(t, 1, 1, 2, 3), newNode(t, 2, 10), newNode(t, 3)
	if r := k.want("16 0", start, a, b, unused); len(r.Chains) != 2 {
		t.Errorf("the report has %d chains", len(r.Chains))
	}
	connect := b.connect
	b.connect = func(context.Context) (*api.Client, error) { return nil, client.ErrOutdated }
	k.want("6 4 outdated", start, a, b, unused)
	b.connect = connect
	b.server.Close()
	k.want("6 4 unreachable", start, a, b, unused)
	k.want("6 4 gone", start, a)
	k.now = hour(9)
	k.want("6 4 gone", start, a)
	k.want("0 0", hour(5), a)
}

func TestAKitNoticesARewrittenHistory(t *testing.T) {
	k, n := newKit(t), newNode(t, 1, 1, 2, 3)
	export, err := json.Marshal(k.want("6 0", start, n))
	must(t, err)
	n.cpu = []uint64{100, 2, 3, 4}
	newKit(t).want("109 0", start, n) // it cannot know
	forged, err := json.Marshal(newKit(t).want("109 0", start, n))
	must(t, err)
	for data, want := range map[*[]byte]int{&export: api.ExitOK, &forged: api.ExitFailed} {
		if r, err := Verify(*data, nil, k.dir); err != nil || client.ExitCode(Incomplete(r.Problems)) != want {
			t.Errorf("a file has %v (%v), want exit code %d", r.Problems, err, want)
		}
	}
	k.want("109 1 rewritten", start, n)
	n.cpu, k.now = append(n.cpu, 5, 6), hour(7)
	k.want("120 1 rewritten", start, n)
	k.want("11 0", hour(4), n) // after the kit noticed
	n.cpu[5] = 600
	k.want("605 1 rewritten", hour(4), n)
}

func TestAKitNoticesThatTheLastReceiptsWereTakenBack(t *testing.T) {
	k, n := newKit(t), newNode(t, 1, 1, 2, 3)
	k.want("6 0", start, n)
	all := n.cpu
	n.cpu = all[:2]
	k.want("3 1 missing", start, n)
	n.cpu = nil
	k.want("0 1 missing missing", start, n)
	n.cpu = slices.Concat(all, []uint64{4}) // the operator has found the database again
	k.want("10 0", start, n)
}

func TestADamagedMemoryIsAnErrorWithAWayOut(t *testing.T) {
	k, n := newKit(t), newNode(t, 1, 1)
	k.want("1 0", start, n)
	files, err := filepath.Glob(filepath.Join(k.dir, "*", "*.json"))
	must(t, err)
	must(t, os.WriteFile(files[0], []byte(`{"marks": [{"receipt": "AAAA"}]}`), 0o600))
	_, err = loadMemory(k.dir, network, k.now)
	if _, hints, code := client.Explain(err); code != api.ExitFailed || !strings.HasSuffix(hints[0].String(), "rm "+files[0]) {
		t.Errorf("%v, with %q", err, hints)
	}
}
