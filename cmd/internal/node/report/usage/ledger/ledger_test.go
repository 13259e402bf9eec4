package ledger

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	bolt "go.etcd.io/bbolt"
	"pgregory.net/rapid"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/receipt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/internal/boltfile"
)

func TestEachOwnerGetsAReceiptForEachHourOfUse(t *testing.T) {
	h := newHost(t, t.TempDir())
	h.startVM(alice, web)
	h.storage = []vmhost.Storage{{VM: db + "-1", Owner: bob.String(), Standby: 3 << 20, Retained: 1 << 20}}
	h.tick()
	h.pass(100*time.Minute, time.Minute)
	h.endVMs()
	h.pass(2*time.Hour, time.Minute)
	h.wantPeriods(alice, "22:30-23:00 30, 23:00-00:00 60, 00:00-01:00 10, 02:00-02:10 0")
	want := receipt.Line{Instance: web, Name: "app", Pack: "bafy", Source: receipt.Measured,
		RunningMillis: 3600e3, ReadyMillis: 3600e3, CPUMillis: 1800e3, VCPUMillis: 7200e3, SentBytes: 3600e3,
		MemoryKiBSeconds: 3600 * 100 << 10, ReservedMemoryKiBSeconds: 3600 * 512 << 10}
	if got := h.validChain(alice).Receipts[1].Lines; len(got) != 1 || got[0] != want {
		t.Errorf("a full hour is %+v", got)
	}
	if got := sum(h.validChain(bob)); got != (receipt.Amounts{StandbyKiBSeconds: 220 * 60 * 3 << 10, RetainedKiBSeconds: 220 * 60 << 10}) {
		t.Errorf("a standby's space is %+v", got)
	}
	if len(h.runs) != 0 {
		t.Error("the reading of the ended VM was not deleted")
	}
}

func TestOneReceiptCoversAnOutageOfFormd(t *testing.T) {
	h := newHost(t, t.TempDir())
	h.startVM(alice, web)
	h.pass(10*time.Minute, time.Minute)
	h.crashFormd()
	h.elapse(3 * time.Hour)
	h.startFormd()
	h.pass(25*time.Minute, time.Minute)
	h.wantPeriods(alice, "22:30-22:40 10, 22:40-01:40 180, 01:40-02:00 20, 02:00-02:05 5")
}

func TestAHostThatIsOffCountsNoDiskSpace(t *testing.T) {
	h := newHost(t, t.TempDir())
	h.storage = []vmhost.Storage{{VM: web + "-0", Owner: alice.String(), InUse: 1024}}
	h.tick()
	h.pass(10*time.Minute, time.Minute)
	h.crashFormd()
	h.wall, h.uptime, h.boots = h.wall.Add(48*time.Hour), time.Hour, 1
	h.startFormd()
	if got := sum(h.validChain(alice)).DiskKiBSeconds; got != 600 {
		t.Errorf("one KiB counts for %d s, want 600", got)
	}
}

func TestAJumpOfTheClockEndsAReceiptAndChangesNoAmount(t *testing.T) {
	h := newHost(t, t.TempDir())
	h.startVM(alice, web)
	for _, jump := range []time.Duration{0, 10*365*24*time.Hour + 3*time.Hour, -10*365*24*time.Hour - 3*time.Hour} {
		h.wall = h.wall.Add(jump)
		h.pass(5*time.Minute, time.Minute)
	}
	h.wantPeriods(alice, "22:30-22:36 6, 01:36-01:41 5, 22:41-22:45 4")
	if _, ok := h.validChain(alice).Overlap(); !ok {
		t.Error("the reader does not learn that the clock went back")
	}
}

// Whatever happens to formd, the receipts add up to what the VMs have counted, and no shown receipt changes.
func TestNothingIsLostOrCountedTwice(t *testing.T) {
	dir := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		must(t, os.RemoveAll(filepath.Join(dir, "usage.db")))
		h := newHost(t, dir)
		seen := map[stmt.Key]receipt.Signed{}
		drawTime := func(t *rapid.T) time.Duration {
			return rapid.SampledFrom([]time.Duration{3 * time.Second, 70 * time.Second, 20 * time.Minute, 50 * time.Hour}).Draw(t, "time")
		}
		check := func(t *rapid.T) {
			if h.ledger == nil {
				h.startFormd()
			}
			h.tick()
			for owner, sent := range h.sent {
				c := h.validChain(owner)
				if got := sum(c); got.SentBytes != sent || got.RunningMillis != sent {
					t.Fatalf("the receipts have %+v, but the VMs sent %d bytes in as many ms", got, sent)
				}
				if last, ok := seen[owner]; ok && !c.Continues(last) {
					t.Fatalf("receipt %d has changed", last.Seq)
				}
				if last, ok := c.LastClosed(); ok {
					seen[owner] = last
				}
			}
		}
		t.Repeat(map[string]func(*rapid.T){
			"a VM starts":   func(t *rapid.T) { h.startVM(rapid.SampledFrom([]stmt.Key{alice, bob}).Draw(t, "owner"), web) },
			"the VMs end":   func(*rapid.T) { h.endVMs() },
			"time passes":   func(t *rapid.T) { h.elapse(drawTime(t)); h.tick() },
			"formd crashes": func(*rapid.T) { h.crashFormd() },
			"the clock jumps": func(t *rapid.T) {
				h.wall = h.wall.Add(drawTime(t) * time.Duration(rapid.SampledFrom([]int{-1, 1}).Draw(t, "sign")))
			},
			"the host reboots": func(*rapid.T) { h.crashFormd(); h.endVMs(); h.boots, h.uptime = h.boots+1, 0 },
			"the shims are slow": func(t *rapid.T) { // their saved readings are older, or missing
				before := h.runs
				h.runs = nil
				if rapid.Bool().Draw(t, "saved") {
					for _, r := range before {
						r.Ended, r.Running, r.Sent = false, r.Running/2, r.Sent/2
						h.runs = append(h.runs, r)
					}
				}
				h.tick()
				h.runs = before
			},
			"the owners ask": check,
		})
		check(t)
	})
}

func TestAFullDiskDelaysReceiptsAndLosesNone(t *testing.T) {
	h := newHost(t, t.TempDir())
	h.startVM(alice, web)
	h.pass(20*time.Minute, time.Minute)
	h.ledger.db.Close() // every transaction fails from now on
	h.elapse(10 * time.Minute)
	h.endVMs()
	must(t, h.ledger.sample(t.Context()))
	if _, err := h.ledger.Receipts(t.Context(), api.UsageOptions{Owner: alice}); err == nil || strings.Contains(err.Error(), h.path) || len(h.runs) != 1 {
		t.Fatalf("with an unsaved receipt the answer is %v, and %d readings are left", err, len(h.runs))
	}
	var err error
	h.ledger.db, err = boltfile.Open(h.path, bolt.Options{})
	must(t, err)
	h.wantPeriods(alice, "22:30-22:50 20, 22:50-23:00 10, 23:00-23:00 0")
}

func TestADamagedDatabaseIsKeptAndNothingIsCountedAgain(t *testing.T) {
	for name, damage := range map[string]func([]byte) []byte{
		"overwritten": func(b []byte) []byte { return bytes.Repeat([]byte{7}, len(b)) },
		"cut short":   func(b []byte) []byte { return b[:2*os.Getpagesize()] },
		"bad pages":   func(b []byte) []byte { clear(b[2*os.Getpagesize():]); return b },
	} {
		t.Run(name, func(t *testing.T) {
			h := newHost(t, t.TempDir())
			h.startVM(alice, web)
			h.pass(40*time.Minute, time.Minute)
			h.crashFormd()
			data, err := os.ReadFile(h.path)
			must(t, err)
			must(t, os.WriteFile(h.path, damage(data), 0o600))
			err = New(h.config()).sample(t.Context())
			if kept, _ := filepath.Glob(h.path + ".damaged-*"); err == nil || len(kept) != 1 {
				t.Fatalf("the error is %v, and %v are kept", err, kept)
			}
			h.startFormd()
			h.pass(5*time.Minute, time.Minute)
			h.wantPeriods(alice, "23:10-23:15 5")
		})
	}
}

func TestAReceiptThatIsChangedOrDeletedOnTheNodeIsDetected(t *testing.T) {
	for name, c := range map[string]struct {
		seq  uint64
		keep bool
		want receipt.Fault
	}{"first": {1, false, receipt.Missing}, "middle": {2, false, receipt.Missing}, "last": {3, false, receipt.Missing}, "changed": {2, true, receipt.Changed}} {
		h := newHost(t, t.TempDir())
		h.startVM(alice, web)
		h.pass(3*time.Hour, 5*time.Minute)
		must(t, h.ledger.db.Update(func(tx *bolt.Tx) error {
			b := tx.Bucket(receiptsBucket).Bucket(alice[:])
			if c.keep {
				return b.Put(numberKey(c.seq), bytes.Replace(b.Get(numberKey(c.seq)), []byte("app"), []byte("web"), 1))
			}
			return b.Delete(numberKey(c.seq))
		}))
		if got := h.chain(alice, time.Time{}).Findings; len(got) != 1 || got[0].Fault != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestReceiptsStartJustBeforeThePeriod(t *testing.T) {
	h := newHost(t, t.TempDir())
	h.startVM(alice, web)
	h.pass(5*time.Hour, 5*time.Minute)
	if c := h.chain(alice, time.Date(2026, 2, 1, 2, 0, 0, 0, time.UTC)); len(c.Findings) > 0 || c.Receipts[0].Seq != 4 {
		t.Errorf("the chain starts with %d, and has %v", c.Receipts[0].Seq, c.Findings)
	}
}

func TestReceiptsExpireAndTheLargestChainGivesWay(t *testing.T) {
	h := newHost(t, t.TempDir())
	h.ledger.maxStoredBytes = 20 << 10
	h.startVM(alice, web)
	for i := range 20 {
		h.startVM(bob, strings.Repeat(string(rune('a'+i)), 32))
	}
	h.pass(10*time.Hour, 5*time.Minute)
	if c := h.chain(bob, time.Time{}); len(h.validChain(alice).Receipts) != 11 || len(c.Receipts) > 6 || len(c.Findings) != 1 || c.Findings[0].Fault != receipt.Expired {
		t.Fatalf("the large chain has %d receipts, and %v", len(c.Receipts), c.Findings)
	}
	h.endVMs()
	h.pass(time.Hour, 5*time.Minute)
	h.ledger.account.Age += receipt.Retention - 90*time.Minute
	h.pass(time.Hour, 5*time.Minute)
	if got := len(h.chain(alice, time.Time{}).Receipts); got != 2 {
		t.Errorf("just before the last receipt expires, there are %d with the open one", got)
	}
	h.pass(time.Hour, 5*time.Minute)
	if owners, err := h.ledger.ReceiptOwners(t.Context(), api.UsageOptions{}); err != nil || len(owners) > 0 {
		t.Errorf("after the retention, there are receipts for %v (%v)", owners, err)
	}
}

func TestManyReplicasGiveSeveralReceiptsAndBoundedMetrics(t *testing.T) {
	h := newHost(t, t.TempDir())
	const replicas = 3*receipt.MaxLines + 10
	for i := range replicas {
		h.startVM(alice, strings.NewReplacer("0", "a", "1", "b").Replace(fmt.Sprintf("%032b", i)))
	}
	h.pass(time.Minute, time.Minute)
	c := h.validChain(alice)
	if _, overlaps := c.Overlap(); len(c.Receipts) != 4 || sum(c).SentBytes != h.sent[alice] || overlaps {
		t.Errorf("%d receipts have %d of %d bytes; overlap: %v", len(c.Receipts), sum(c).SentBytes, h.sent[alice], overlaps)
	}
	if got := gather(t, h.ledger); got["formd_replica_sent_bytes_total"] != 60_000*maxMetricReplicas || got["formd_replicas_without_metrics"] != replicas-maxMetricReplicas {
		t.Errorf("the metrics are %v", got)
	}
}

// gather sums the series of each metric.
func gather(t *testing.T, l *Ledger) map[string]float64 {
	r := prometheus.NewPedanticRegistry()
	r.MustRegister(l)
	families, err := r.Gather()
	must(t, err)
	sums := map[string]float64{}
	for _, f := range families {
		for _, m := range f.GetMetric() {
			sums[f.GetName()] += m.GetCounter().GetValue() + m.GetGauge().GetValue()
		}
	}
	return sums
}

func TestLoadsAndMetricsShowOnlyWhatWasMeasured(t *testing.T) {
	h := newHost(t, t.TempDir())
	h.startVM(alice, web)
	h.storage = []vmhost.Storage{{VM: web + "-0", Owner: alice.String(), InUse: 5 << 20, Reserved: 1 << 30}, {VM: db + "-1", Owner: bob.String(), Standby: 3 << 20}}
	h.pass(20*time.Second, 10*time.Second)
	h.pass(2001*time.Millisecond, time.Millisecond) // each too short for a rate
	loads, err := h.ledger.Loads(t.Context(), api.UsageOptions{Owner: alice})
	want := api.ReplicaLoad{Owner: alice, Instance: web, Name: "app", State: "running", Source: "measured", ReservedCPUs: 2, ReservedMemory: 512 << 20, ReservedDisk: 1 << 30,
		Load: api.Load{CPUCores: 0.5, MemoryBytes: 100 << 20, DiskBytes: 5 << 20, SendRate: 1000}}
	if err != nil || len(loads) != 1 || loads[0] != want {
		t.Errorf("an owner's loads are %+v (%v)", loads, err)
	}
	for source, want := range map[string]int{"measured": 12, "partial": 8, "fake": 6} {
		h.runs[0].Source = source
		h.tick()
		if got := gather(t, h.ledger); len(got) != want || got["formd_replica_standby_bytes"] != 3<<20 || source != "fake" && got["formd_replica_cpu_seconds_total"] != 11 {
			t.Errorf("%s: the metrics are %v", source, got)
		}
	}
}

func TestRequestsMayComeWhileTheLedgerRunsAndStops(t *testing.T) {
	h := newHost(t, t.TempDir())
	h.startVM(alice, web)
	h.pass(time.Hour, 5*time.Minute)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var all sync.WaitGroup
	all.Go(func() { must(t, h.ledger.Run(ctx)) })
	for range 4 {
		all.Go(func() {
			defer stop()
			for range 20 {
				gather(t, h.ledger)
				page, err := h.ledger.Receipts(ctx, api.UsageOptions{Owner: alice})
				if err != nil && ctx.Err() == nil || err == nil && len(page.Receipts) != 2 {
					t.Errorf("%d receipts (%v)", len(page.Receipts), err)
				}
			}
		})
	}
	all.Wait()
}

func TestTheHistoryIsOneDayAndSurvivesARestart(t *testing.T) {
	h := newHost(t, t.TempDir())
	h.startVM(alice, web)
	h.startVM(bob, db)
	size := func() (bytes int64) {
		must(t, h.ledger.db.View(func(tx *bolt.Tx) error { bytes = int64(tx.Bucket(historyBucket).Stats().LeafInuse); return nil }))
		return bytes
	}
	h.pass(25*time.Hour, time.Minute)
	afterADay := size()
	h.crashFormd()
	h.elapse(2 * time.Hour)
	h.startFormd()
	h.pass(time.Hour, time.Minute)
	all, err := h.ledger.LoadHistory(t.Context(), api.UsageOptions{Owner: alice})
	must(t, err)
	t.Logf("a day of one replica takes %d bytes", afterADay/2)
	if len(all) != 1 || len(all[0].Points) != 22*60 || size() > afterADay {
		t.Fatalf("%d series with %d points in %d bytes; want 22 hours", len(all), len(all[0].Points), size())
	}
	hours, err := h.ledger.LoadHistory(t.Context(), api.UsageOptions{Instance: db, Since: h.wall.Add(-time.Hour), Step: time.Hour})
	want := api.LoadPoint{Time: h.wall.Truncate(time.Hour), Seconds: 1800, Load: api.Load{CPUCores: 0.5, MemoryBytes: 100 << 20, SendRate: 1000}}
	if err != nil || len(hours) != 1 || len(hours[0].Points) != 2 || hours[0].Points[1] != want {
		t.Errorf("the last hour is %+v (%v)", hours, err)
	}
}

func TestRunClosesAReceiptOnTheHourAndSavesAtItsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t, t.TempDir())
		h.crashFormd()
		h.elapse(29*time.Minute + 33*time.Second)
		h.startVM(alice, web)
		cfg, last := h.config(), time.Now()
		cfg.Now = func() time.Time { h.elapse(time.Since(last)); last = time.Now(); return h.wall }
		ctx, cancel := context.WithTimeout(t.Context(), 34*time.Second)
		defer cancel()
		must(t, New(cfg).Run(ctx))
		h.runs = nil // only the database knows the last seconds
		h.startFormd()
		c := h.validChain(alice)
		if len(c.Receipts) != 2 || c.Receipts[0].End().Format(time.TimeOnly) != "23:00:00" || c.Receipts[0].Lines[0].RunningMillis != 27_000 || sum(c).RunningMillis != 34_000 {
			t.Errorf("the receipts are %+v", c.Receipts)
		}
	})
}
