package main

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/receipt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// fixedUsage is a node on which one replica has run for three hours of January 2026.
type fixedUsage struct {
	t        *testing.T
	owner    stmt.Key
	instance string
	withheld uint64 // the number of a receipt
}

var someLoad = api.Load{CPUCores: 0.42, MemoryBytes: 200 << 20, DiskBytes: 3 << 30, WriteRate: 2048, SendRate: 1 << 20}

func (u *fixedUsage) Loads(context.Context, api.UsageOptions) ([]api.ReplicaLoad, error) {
	measured := api.ReplicaLoad{Owner: u.owner, Instance: u.instance, Name: "007", State: api.LoadRunning, Source: "measured", ReservedCPUs: 2, ReservedMemory: 512 << 20, Load: someLoad}
	fake := measured
	fake.Slot, fake.Source, fake.Load = 1, "fake", api.Load{}
	return []api.ReplicaLoad{fake, measured}, nil
}

func (u *fixedUsage) LoadHistory(context.Context, api.UsageOptions) ([]api.LoadSeries, error) {
	return []api.LoadSeries{{Owner: u.owner, Instance: u.instance, Name: "\x1b[2J", Source: "measured"}}, nil
}

func (u *fixedUsage) ReceiptOwners(context.Context, api.UsageOptions) ([]api.ReceiptOwner, error) {
	return []api.ReceiptOwner{{Owner: u.owner}}, nil
}

func (u *fixedUsage) Receipts(context.Context, api.UsageOptions) (page api.ReceiptPage, _ error) {
	r := receipt.Receipt{Network: testNet, Owner: u.owner, To: time.Date(2026, 1, 5, 0, 0, 0, 0, time.UTC).Unix(), Lines: []receipt.Line{{
		Instance: u.instance, Name: "007", Source: receipt.Measured,
		RunningMillis: 3600e3, CPUMillis: 60e3, MemoryKiBSeconds: 3600 << 20, SentBytes: 1 << 20,
	}}}
	for r.Seq < 3 {
		r.Seq, r.From, r.To, r.Open = r.Seq+1, r.To, r.To+3600, r.Seq == 2
		signed, err := receipt.Sign(testKey(9), r)
		must(u.t, err)
		if r.Prev = signed.ID; r.Seq != u.withheld {
			page.Receipts = append(page.Receipts, signed.Raw)
		}
	}
	return page, nil
}

func TestTopAndUsagePrintWhatTheNodeReports(t *testing.T) {
	h := newHome(t)
	u := &h.daemon.usage
	*u = fixedUsage{t: t, owner: stmt.KeyOf(h.owner), instance: h.addInstance(appspec.Spec{Name: "007", Replicas: 1, Pack: somePack})}
	want := func(stdin, command string, exit int, parts ...string) (stdout string) {
		t.Helper()
		code, stdout, stderr := h.formWithStdin(stdin, strings.Fields(command)...)
		all := strings.Join(strings.Fields(stdout+stderr), " ")
		for _, part := range parts {
			if code != exit || !strings.Contains(all, part) {
				t.Errorf("form %s exits with %d, want %d and %q:\n%s%s", command, code, exit, part, stdout, stderr)
			}
		}
		return stdout
	}
	want("", "top --all", 0, "REPLICA OWNER STATE CPU", "running 42% of 200% 200 MiB of 512 MiB 3 GiB 0 B 0 B 2 KiB 0 B 1 MiB 007/1", "running (fake) - - 0 B 0 B - - - -")
	want("", "top --all --history 1h", 1, "its answer is invalid")
	want("", "top --history 25h", 2, "form usage --by day")
	want("", "top nothing", 3, `no instance "nothing"`)

	want("", "usage --month 2026-01", 0, "usage from 2026-01-01 00:00 to 2026-01-05 03:00 UTC", "007 3.0 h 0 s 3.0 min 3 GiB·h", "verified 3 receipts of 1 node", "claimed")
	want("", "usage 007 --since 2026-01-05T01:00:00Z --csv", 0, ",'007,measured,7200,0,120,")
	want("", "usage nothing --month 2026-01", 3, "no receipt of this period")
	for _, flags := range []string{"--by colour", "--since soon", "--month 2026-01 --since 1d", "--since 1d --until 2d", "--csv --json", "--owner me", "--verify - --all"} {
		want("", "usage "+flags, 2, "error: ")
	}
	export := want("", "usage --all --month 2026-01 --json", 0, `"complete": true`)
	want(export, "usage --verify - --by hour", 0, "2026-01-05 02:00 1.0 h", "total 3.0 h", "for owner "+u.owner.String())
	want(strings.Replace(export, `"cpu_seconds": 180`, `"cpu_seconds": 18`, 1), "usage --verify -", 1, "the sums in the file are not those of its receipts")
	want("{}", "usage --verify -", 2, "not a report of usage")
	u.withheld = 2
	want("", "usage --month 2026-01", 1, "007 2.0 h", "the receipts do not verify", "receipt 2 is missing")
}
