package ledger

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/receipt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
)

// failer is a *testing.T or a *rapid.T.
type failer interface {
	Helper()
	Fatal(...any)
	Fatalf(string, ...any)
	Cleanup(func())
}

func must(t failer, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func testKey(n byte) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n}, 32)) }

var (
	network    = stmt.NewNetworkID("test", stmt.Key{})
	nodeKey    = testKey(1)
	alice, bob = stmt.KeyOf(testKey(2)), stmt.KeyOf(testKey(3))
	web, db    = strings.Repeat("w", 32), strings.Repeat("d", 32)
)

// host is a machine with clocks that the test moves. Each VM uses half a core, and sends 1000 bytes a second.
type host struct {
	t       failer
	path    string
	ledger  *Ledger // nil: formd is down
	wall    time.Time
	uptime  time.Duration
	boots   int
	started int
	runs    []vmhost.VMUsage
	storage []vmhost.Storage
	sent    map[stmt.Key]uint64 // the truth
}

func newHost(t failer, dir string) *host {
	h := &host{t: t, path: filepath.Join(dir, "usage.db"), wall: time.Date(2026, 1, 31, 22, 30, 0, 0, time.UTC), sent: map[stmt.Key]uint64{}}
	h.startFormd()
	t.Cleanup(h.crashFormd)
	return h
}

func (h *host) ReadUsage(context.Context) ([]vmhost.VMUsage, error) { return slices.Clone(h.runs), nil }
func (h *host) MeasureStorage() ([]vmhost.Storage, error)           { return h.storage, nil }

func (h *host) ForgetUsage(run string) error {
	h.runs = slices.DeleteFunc(h.runs, func(r vmhost.VMUsage) bool { return r.Run == run })
	return nil
}

func (h *host) config() Config {
	return Config{
		Path: h.path, Key: nodeKey, Network: network, Host: h, Describe: func(string) (string, stmt.Key) { return "", stmt.Key{} },
		Now: func() time.Time { return h.wall }, Uptime: func() time.Duration { return h.uptime }, Boot: fmt.Sprint(h.boots), Logger: slog.New(slog.DiscardHandler),
	}
}

func (h *host) startFormd() {
	h.ledger = New(h.config())
	must(h.t, h.ledger.openDB())
	h.ledger.db.NoSync, h.ledger.db.NoGrowSync = true, true
	h.tick()
}

func (h *host) crashFormd() {
	if h.ledger != nil {
		must(h.t, h.ledger.closeDB())
	}
	h.ledger = nil
}

// tick is one round of Ledger.Run.
func (h *host) tick() {
	if h.ledger == nil {
		return
	}
	must(h.t, h.ledger.sample(context.Background()))
	if h.ledger.account.isSaveDue {
		must(h.t, h.ledger.save())
	}
}

func (h *host) startVM(owner stmt.Key, instance string) {
	h.started++
	h.runs = append(h.runs, vmhost.VMUsage{
		Run: fmt.Sprint(h.started), Source: "measured", VM: instance + "-0", Owner: owner.String(), Name: "app", Pack: "bafy", VCPU: 2, MemoryBytes: 512 << 20, ResidentBytes: 100 << 20,
	})
}

func (h *host) endVMs() {
	for i := range h.runs {
		h.runs[i].Ended, h.runs[i].ResidentBytes = true, 0
	}
}

// elapse lets time pass without a sample.
func (h *host) elapse(d time.Duration) {
	h.wall, h.uptime = h.wall.Add(d), h.uptime+d
	for i := range h.runs {
		if r := &h.runs[i]; !r.Ended {
			sent := uint64(d.Milliseconds())
			r.Running, r.Ready, r.CPU, r.Sent = r.Running+d, r.Ready+d, r.CPU+d/2, r.Sent+sent
			r.MemoryByteSeconds += float64(r.ResidentBytes) * d.Seconds()
			owner, err := stmt.ParseKey(r.Owner)
			must(h.t, err)
			h.sent[owner] += sent
		}
	}
}

// pass lets time pass with a sample after each step.
func (h *host) pass(d, step time.Duration) {
	for ; d > 0; d -= step {
		h.elapse(min(d, step))
		h.tick()
	}
}

// chain fetches and checks an owner's receipts.
func (h *host) chain(owner stmt.Key, since time.Time) receipt.Checked {
	h.t.Helper()
	var raws [][]byte
	for o := (api.UsageOptions{Owner: owner, Since: since}); ; {
		page, err := h.ledger.Receipts(context.Background(), o)
		must(h.t, err)
		raws, o.Since, o.From = append(raws, page.Receipts...), (time.Time{}), page.Next
		if page.Next == 0 {
			return receipt.Check(network, stmt.KeyOf(nodeKey), owner, raws, since)
		}
	}
}

func (h *host) validChain(owner stmt.Key) receipt.Checked {
	h.t.Helper()
	c := h.chain(owner, time.Time{})
	if len(c.Findings) > 0 {
		h.t.Fatal(c.Findings)
	}
	return c
}

func sum(c receipt.Checked) (total receipt.Amounts) {
	for _, r := range c.Receipts {
		for _, l := range r.Lines {
			total = total.Plus(l.Amounts)
		}
	}
	return total
}

// wantPeriods compares each receipt's period and minutes of running.
func (h *host) wantPeriods(owner stmt.Key, want string) {
	h.t.Helper()
	var got []string
	for _, r := range h.validChain(owner).Receipts {
		minutes := sum(receipt.Checked{Receipts: []receipt.Signed{r}}).RunningMillis / 60_000
		got = append(got, fmt.Sprintf("%s-%s %d", r.Start().Format("15:04"), r.End().Format("15:04"), minutes))
	}
	if strings.Join(got, ", ") != want {
		h.t.Fatalf("the receipts are\n%s, want\n%s", strings.Join(got, ", "), want)
	}
}
