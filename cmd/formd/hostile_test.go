package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/node/self/serving"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// Limits on what an attack may cost a node.
const (
	// hostileHeap is how much a node's live heap may grow.
	hostileHeap = 32 << 20
	// hostileHeld is how many statements the rate limits let a short attack store.
	hostileHeld = 20_000
	// hostileRounds is how many anti-entropy sessions an honest owner's change may need.
	hostileRounds = 8
)

// attackReport is a line of scripts/hostile.
type attackReport struct {
	Attack, Reason string
	Peer           string
	Offence, Admit bool
	Frozen         string
	Targets        []struct {
		Peer           string
		Admitted, Cut  bool
		Refusal, Again string
		Sent           int
	}
}

// get returns a page from the node's socket.
func (p *proc) get(path string) string {
	p.t.Helper()
	c := http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", p.socket())
	}}, Timeout: time.Minute}
	defer c.CloseIdleConnections()
	res, err := c.Get("http://formd" + path)
	if err != nil {
		p.t.Fatal(err)
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode != http.StatusOK {
		p.t.Fatalf("%s: %s, %v", path, res.Status, err)
	}
	return string(b)
}

// liveHeap is the metric of what a collection has left. The spans in use also depend on the garbage before it.
const liveHeap = "go_memstats_heap_alloc_bytes"

// metricsAfterGC is for metrics of memory.
func (p *proc) metricsAfterGC() map[string]float64 {
	p.t.Helper()
	p.get("/debug/pprof/heap?gc=1")
	return p.metrics()
}

func (p *proc) metrics() map[string]float64 {
	p.t.Helper()
	out := map[string]float64{}
	for line := range strings.Lines(p.get("/metrics")) {
		name, value, ok := strings.Cut(strings.TrimSpace(line), " ")
		if v, err := strconv.ParseFloat(value, 64); ok && err == nil {
			out[name] = v
		}
	}
	return out
}

func buildHostile(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "hostile")
	if out, err := exec.Command("go", "build", "-o", path, "github.com/formthefog/formation/scripts/hostile").CombinedOutput(); err != nil {
		t.Fatalf("build: %v\n%s", err, out)
	}
	return path
}

// Attacking peers are refused, logged, counted and, for clear violations, blocked. An honest owner
// keeps working meanwhile.
func TestHostilePeers(t *testing.T) {
	testtier.NeedSlow(t)
	program := buildHostile(t)
	procs := swarm(t, 3)
	ctx := context.Background()
	self := procs[0].describe()
	// A member that the root revokes before the attack.
	revoked := nodetest.NewKey(t)
	ticket := nodetest.ParseTicket(t, procs[0].ticket())
	member := nodetest.SignJoin(t, ticket, stmt.KeyOf(revoked), stmt.RoleNode, time.Now())
	if _, err := procs[0].local.Submit(ctx, [][]byte{member}); err != nil {
		t.Fatal(err)
	}
	if _, err := procs[0].local.Forget(ctx, stmt.KeyOf(revoked), api.ForgetRequest{}); err != nil {
		t.Fatal(err)
	}
	honest := newHonest(t, procs, stmt.NewNetworkID(self.Network.Name, self.Network.Root))
	honest.change()
	before := make([]map[string]float64, len(procs))
	for i, p := range procs {
		before[i] = p.metricsAfterGC()
	}

	deleted, said := honest.createAndDelete()
	var dump []string
	for _, raw := range said {
		dump = append(dump, hex.EncodeToString(raw))
	}
	args := []string{
		"--ticket", procs[0].ticket(), "--revoked", hex.EncodeToString(revoked.Seed()), "--deleted", strings.Join(dump, ","),
		"--victim", honest.id, "--owner", stmt.KeyOf(honest.owner).String(),
	}
	for _, p := range procs {
		args = append(args, p.addrs[0])
	}
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stderr = &stderr
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill() }) // it has ended, unless the test failed
	reports := make(chan string)
	go func() {
		defer close(reports)
		for sc := bufio.NewScanner(out); sc.Scan(); {
			reports <- sc.Text()
		}
	}()
	for more := true; more; {
		select {
		case line, ok := <-reports:
			more = ok
			if !ok {
				break
			}
			var r attackReport
			if err := json.Unmarshal([]byte(line), &r); err != nil {
				t.Fatalf("%q: %v", line, err)
			}
			checkAttack(t, procs, r)
		default: // every node receives it and acts on it, whether attacked or not
			honest.change()
		}
	}
	if err := cmd.Wait(); err != nil {
		t.Fatalf("%v\n%s", err, &stderr)
	}
	t.Logf("the honest instance went through %d changes meanwhile", honest.turn)
	honest.change()
	honest.checkStillDeleted(deleted)
	honest.remove()

	// A node that received the final version need not see the earlier ones.
	testwait.UntilNil(t, time.Minute, "a node's equivocation is counted", func() error {
		missing := 0
		for i, p := range procs {
			if name := equivocations("node"); p.metrics()[name] == before[i][name] {
				missing++
			}
		}
		if missing > 1 {
			return fmt.Errorf("%d of %d nodes have counted none", missing, len(procs))
		}
		return nil
	})
	for i, p := range procs {
		var after map[string]float64
		grown := func(name string) float64 { return after[name] - before[i][name] }
		// The node may still be working, and its allocations during a collection count as live.
		testwait.UntilNil(t, time.Minute, "the attack leaves little memory behind", func() error {
			after = p.metricsAfterGC()
			if grown(liveHeap) > hostileHeap {
				return fmt.Errorf("%s: the heap grew by %.0f MiB", p.key, grown(liveHeap)/(1<<20))
			}
			return nil
		})
		t.Logf("%s: heap %+.1f MiB, resident %.0f MiB, peak %d MiB, %.0f statements stored, %.0f pending, %.0f refused", p.key,
			grown(liveHeap)/(1<<20), after["process_resident_memory_bytes"]/(1<<20), p.peakMemory()>>20,
			after["formd_statements_held"], after["formd_statements_pending"], sum(after, "formd_statements_refused_total{"))
		if peak := p.peakMemory(); peak > hostilePeak() {
			t.Errorf("%s: peak memory of %d MiB is over the limit", p.key, peak>>20)
		}
		if after["formd_statements_held"] > hostileHeld || after["formd_statements_pending"] > hostileHeld {
			t.Errorf("%s: too many statements: %v stored, %v pending", p.key, after["formd_statements_held"], after["formd_statements_pending"])
		}
		for _, reason := range []string{"signature", "shape", "size", "network", "protocol", "blocks"} {
			if name := fmt.Sprintf("formd_peer_offences_total{reason=%q}", reason); grown(name) == 0 {
				t.Errorf("%s: no offence is counted as %s", p.key, reason)
			}
		}
		for _, reason := range []string{"stranger", "signature", "shape", "authority", "expired"} {
			if name := fmt.Sprintf("formd_admissions_refused_total{reason=%q}", reason); grown(name) == 0 {
				t.Errorf("%s: no connection is counted as refused for %s", p.key, reason)
			}
		}
		for _, reason := range []string{"rate", "stale", "authority"} {
			if name := fmt.Sprintf("formd_statements_refused_total{reason=%q}", reason); grown(name) == 0 {
				t.Errorf("%s: no statement is counted as refused for %s", p.key, reason)
			}
		}
		if grown(equivocations("spec")) == 0 {
			t.Errorf("%s: no equivocation of a spec is counted", p.key)
		}
		for _, reason := range []string{serving.RefusedAuthority, serving.RefusedSize, serving.RefusedShape, serving.RefusedTime, serving.RefusedRate} {
			if name := fmt.Sprintf("formd_requests_refused_total{reason=%q}", reason); grown(name) == 0 {
				t.Errorf("%s: no request is counted as refused for %s", p.key, reason)
			}
		}
		if grown("formd_streams_refused_total") == 0 || after["formd_peers_refused"] == 0 {
			t.Errorf("%s: %v streams and %v peers refused, want some of each", p.key, after["formd_streams_refused_total"], after["formd_peers_refused"])
		}
		if peers := p.nodePeers(); peers < len(procs)-1 {
			t.Errorf("%s is connected to only %d of %d honest peers", p.key, peers, len(procs)-1)
		}
	}
}

// equivocations returns the name of the metric for one kind of equivocation.
func equivocations(kind string) string {
	return fmt.Sprintf("formd_equivocations_total{kind=%q}", kind)
}

// nodePeers returns how many other nodes of the test p is connected to.
func (p *proc) nodePeers() int {
	p.t.Helper()
	peers, err := p.local.Peers(context.Background())
	if err != nil {
		p.t.Fatal(err)
	}
	n := 0
	for _, q := range peers {
		if q.Role == "node" {
			n++
		}
	}
	return n
}

func sum(metrics map[string]float64, prefix string) (all float64) {
	for name, v := range metrics {
		if strings.HasPrefix(name, prefix) {
			all += v
		}
	}
	return all
}

// checkAttack compares the outcome of an attack with the expected one.
func checkAttack(t *testing.T, procs []*proc, r attackReport) {
	t.Helper()
	for i, to := range r.Targets {
		switch {
		case to.Admitted != r.Admit:
			t.Errorf("%s: admitted: %v by %s: %q", r.Attack, to.Admitted, to.Peer, to.Refusal)
		case r.Admit && to.Sent == 0:
			t.Errorf("%s: nothing reached %s", r.Attack, to.Peer)
		case r.Offence && (!to.Cut || !strings.Contains(to.Again, "broke the rules")):
			t.Errorf("%s: disconnected by %s = %v, reply on reconnecting %q; want a disconnect and a ban", r.Attack, to.Peer, to.Cut, to.Again)
		}
		word := "reason=" + r.Reason
		switch {
		case r.Reason == "" || r.Reason == "stale": // honest peers send stale statements too
			continue
		case r.Attack == "flood-registers" || r.Attack == "flood-claims":
			continue // a slow host may not reach the rate limit
		case !r.Admit: // an admission's reason is a sentence
			word = "not admitted"
		}
		testwait.UntilNil(t, 5*time.Second, r.Attack+" is told in the log", func() error { return checkLogged(procs[i].stderr.String(), r.Peer, word) })
	}
	for _, p := range procs {
		if r.Frozen == "" {
			continue
		}
		testwait.UntilNil(t, 2*time.Minute, "the instance of an equivocating owner is frozen", func() error {
			i, err := p.local.Instance(context.Background(), r.Frozen)
			if err == nil && (!i.Spec.Frozen || i.Spec.Restart != 0) {
				err = fmt.Errorf("%s: frozen %v, restart %d", p.key, i.Spec.Frozen, i.Spec.Restart)
			}
			return err
		})
	}
}

// checkLogged returns an error unless a log line has both the peer and the word.
func checkLogged(log, peer, word string) error {
	for line := range strings.Lines(log) {
		if strings.Contains(line, "peer="+peer) && strings.Contains(line, word) {
			return nil
		}
	}
	return fmt.Errorf("no line about %s with %s", peer, word)
}

// hostilePeak returns the most memory that an attacked node may use, in bytes.
func hostilePeak() uint64 {
	if testtier.Raced {
		return 1 << 30
	}
	return 192 << 20
}
