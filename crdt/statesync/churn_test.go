package statesync

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// Each sandbox has a fresh name and a claim. Every fourth also has a secret, and records of its release and deletion.
// The test compares peaks, because the sizes rise and fall with each round.
func TestStateStaysBoundedOverAHundredThousandSandboxes(t *testing.T) {
	testtier.NeedMany(t)
	w, ctx := newWorld(t), t.Context()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	cfg := ReplicaConfig{Disk: NewDisk(), Key: keyOf("n1"), Network: w.net, Engine: crdt.NewModel()}
	r, err := Open(cfg)
	check(err)
	submit := func(raws [][]byte, err error) {
		t.Helper()
		check(err)
		_, err = r.Submit(ctx, raws...)
		check(err)
	}
	check(r.SetNode(ctx, crdt.Node{}))
	var a *crdt.Author
	var lasting []crdt.Claim
	var replayed [][]byte
	var peak, early [4]int64
	for n := range 100_000 {
		if n%250 == 0 {
			a = w.author("olga", r.OwnerStatements(pub("olga")))
		}
		spec := appspec.Spec{Name: fmt.Sprint("box-", n), Replicas: 1, Pack: testPack, Labels: map[string]string{crdt.TasksLabel: "1"}}
		id, raws, err := a.Create(spec)
		submit(raws, err)
		spec.ID = id
		hasRecords := n%4 == 1
		if hasRecords {
			submit(a.SetSecret(id, someSecret("token", 1)))
			submit(a.SignRecord(crdt.Record{Number: 1, Spec: spec}))
		}
		claims := append(slices.Clone(lasting), crdt.Claim{Instance: id, Phase: crdt.ClaimRunning})
		check(r.SetClaims(ctx, claims))
		if n == 2001 {
			replayed = r.state.Held()
		}
		if n%500 == 0 && n < 5000 {
			lasting = claims
			continue
		}
		submit(a.Delete(id))
		if hasRecords {
			submit(a.SignRecord(crdt.Record{Number: 2, Spec: spec, Deleted: true}))
		}
		check(r.SetClaims(ctx, lasting))
		if a.NeedsCompaction() {
			submit(a.Compact([][][]byte{r.OwnerStatements(pub("olga"))}))
		}
		if n%100 != 99 {
			continue
		}
		check(errors.Join(r.pruneTombstones(ctx), r.flushLog()))
		if got := len(r.View().Instances()); got != len(lasting) { // a State also lists its changes until the next View
			t.Fatalf("%d of %d instances are left after %d sandboxes", got, len(lasting), n)
		}
		var mem runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&mem)
		pages := slices.Concat(storedWhere(r.state.State, func(st *stmt.Statement) bool { return st.Kind == stmt.KindOwner })...)
		for i, size := range []int64{int64(len(pages)), r.state.StoredBytes(0), r.log.sizeBytes(), int64(mem.HeapAlloc)} {
			peak[i] = max(peak[i], size)
		}
		if n < 10_000 {
			early = peak
		}
	}
	for i, what := range []string{"owner statements", "all statements", "log", "heap"} {
		t.Logf("%s: %d bytes up to 10,000 sandboxes, and %d up to 100,000", what, early[i], peak[i])
		if peak[i]*10 > early[i]*12 {
			t.Errorf("%s: more than 1.2 times as large", what)
		}
	}
	before := r.state.Fingerprint()
	check(r.Close())
	cfg.Engine = crdt.NewModel()
	r, err = Open(cfg)
	check(err)
	_, err = r.mergeFromPeer("hostile", replayed, time.Time{})
	check(err)
	if got := len(r.View().Instances()); got != len(lasting) || r.state.Fingerprint() != before {
		t.Errorf("a restart and a replay have changed the state: %d of %d instances", got, len(lasting))
	}
	check(r.Close())
}
