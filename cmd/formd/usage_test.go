package main

import (
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/usage"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/usage/report"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func TestOwnersAndOperatorsSeeTheirUsageAndNobodyElseDoes(t *testing.T) {
	r := newCopiesRig(t, "--web", "127.0.0.1:0", "--metrics", "127.0.0.1:0")
	holder := r.awaitHolder(nil, 1)
	standby := r.otherThan(holder)
	r.addRow("data")
	r.use(standby)
	request := usage.SumRequest{Since: time.Now().Add(-time.Hour).Truncate(time.Hour), By: []string{"node"}, MemoryDir: t.TempDir()}
	sum := func(c *verbs.Client, edit func(*usage.SumRequest)) (report.Report, int) {
		t.Helper()
		ask := request
		edit(&ask)
		sums, err := usage.Sum(r.ctx, c, ask)
		r.must(err)
		return sums, verbs.ExitCode(usage.Incomplete(sums.Problems))
	}
	own := func(*usage.SumRequest) {}
	rowOf := func(sums report.Report, p *proc) (row report.Row) {
		if i := slices.IndexFunc(sums.Rows, func(row report.Row) bool { return row.Node == p.key }); i >= 0 {
			row = sums.Rows[i]
		}
		return row
	}

	var before report.Report
	testwait.UntilNil(t, time.Minute, "both nodes to count the replica", func() error {
		before, _ = sum(r.c, own)
		if runs, copied := rowOf(before, holder), rowOf(before, standby); !before.Complete || runs.ReadySeconds == 0 || runs.Source != "fake" ||
			runs.CPUSeconds != 0 || runs.DiskByteSeconds == 0 || copied.StandbyByteSeconds == 0 || copied.RunningSeconds != 0 {
			return fmt.Errorf("%+v, %v", before.Rows, before.Problems)
		}
		return nil
	})
	top, err := usage.Top(r.ctx, r.c, usage.Scope{Instance: "db"})
	r.must(err)
	if len(top.Replicas) != 2 || top.Replicas[0].Node != holder.key || top.Replicas[0].State != api.LoadRunning || top.Replicas[1].State != api.LoadStandby || top.Replicas[1].Name != "db" {
		t.Errorf("the owner's top is %+v", top)
	}
	if history, err := usage.History(r.ctx, r.c, usage.Scope{}, time.Hour, 0); err != nil || len(history.Replicas) != 2 {
		t.Errorf("the owner's history is %+v (%v)", history, err)
	}

	// Another owner sees nothing, unless it is the operator and uses the socket.
	strangerKey, cfg := nodetest.NewKey(t), r.cfg
	cfg.Key = func() (ed25519.PrivateKey, error) { return strangerKey, nil }
	stranger, err := verbs.Dial(r.ctx, cfg)
	r.must(err)
	defer stranger.Close()
	if sums, exit := sum(stranger, own); exit != 0 || len(sums.Chains) > 0 {
		t.Errorf("a stranger gets %+v", sums)
	}
	node, err := stranger.APIOf(r.ctx, holder.key)
	r.must(err)
	if _, err := node.Receipts(r.ctx, api.UsageOptions{Owner: stmt.KeyOf(r.key)}); api.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("a stranger asks for the owner's receipts: %v", err)
	}
	if sums, exit := sum(stranger, func(s *usage.SumRequest) { s.Host, s.By = true, nil }); exit != 0 || len(sums.Rows) != 1 || sums.Rows[0].Owner != stmt.KeyOf(r.key) {
		t.Errorf("the standby's operator gets %+v", sums.Rows)
	}
	self := holder.describe()
	for url, shows := range map[string]bool{self.Metrics + "/metrics": true, self.Web + "/metrics": false, self.Web + "/v1/usage": false} {
		res, err := http.Get("http://" + url)
		r.must(err)
		text, err := io.ReadAll(res.Body)
		res.Body.Close()
		if err != nil || strings.Contains(string(text), stmt.KeyOf(r.key).String()) != shows {
			t.Errorf("%s shows the owner's usage: %v, want %v (%v)", url, !shows, shows, err)
		}
	}
	if !strings.Contains(holder.get("/metrics"), "formd_replica_disk_bytes{") {
		t.Error("the socket serves no metrics of replicas")
	}

	// The receipts outlive the instance and formd. The clock's jump closes the open one.
	_, err = lifecycle.Delete(r.ctx, r.c, r.instance("db"))
	r.must(err)
	testwait.UntilNil(t, time.Minute, "the VM to end", func() error {
		if loads, err := holder.local.Loads(r.ctx, api.UsageOptions{}); err != nil || len(loads) != 1 || loads[0].State != api.LoadStored {
			return fmt.Errorf("%+v (%v)", loads, err)
		}
		return nil
	})
	holder.terminate()
	if sums, exit := sum(r.c, own); exit != api.ExitUnreachable || len(sums.Rows) != 1 {
		t.Errorf("without the holder, the exit code is %d, with %+v", exit, sums.Rows)
	}
	holder.env = []string{"FORMATION_SIM_CLOCK=10m"}
	holder.start()
	r.use(holder)
	onHolder := func(s *usage.SumRequest) { s.Instance, s.Nodes = "db", []string{holder.key.String()} }
	after, exit := sum(r.c, onHolder)
	if exit != 0 || len(after.Chains) != 1 || len(after.Chains[0].Receipts) < 2 || after.Total.RunningSeconds <= rowOf(before, holder).RunningSeconds {
		t.Fatalf("after the restart: %+v", after)
	}
	export, err := json.Marshal(after)
	r.must(err)
	if again, err := usage.Verify(export, nil, ""); err != nil || !again.Complete || again.Total != after.Total {
		t.Errorf("the export verifies as %+v (%v)", again, err)
	}

	holder.terminate()
	r.must(os.Remove(filepath.Join(holder.dir, "data", "usage.db")))
	r.use(holder.start())
	sums, exit := sum(r.c, func(s *usage.SumRequest) { s.Nodes = []string{holder.key.String()} })
	t.Log(usage.Incomplete(sums.Problems))
	if exit != api.ExitFailed {
		t.Errorf("after the node has dropped its receipts, the exit code is %d", exit)
	}
}
