package statesync

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/internal/noderecord"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// These repeat limits of package state.
const maxReason, maxClaimText, maxTombstones = 256, 256, 256

// bodiesOf decodes the parts of node records or claims that these tests examine.
func bodiesOf(s *crdt.State, kind stmt.Kind) (out []registerBody) {
	storedWhere(s, func(st *stmt.Statement) bool {
		var b registerBody
		if st.Kind == kind && stmt.Unmarshal(st.Body, &b) == nil {
			out = append(out, b)
		}
		return true
	})
	return out
}

type registerBody struct {
	Gone  bool         `cbor:"gone"`
	Floor crdt.Version `cbor:"floor"`
}

func heldClaims(s *crdt.State) int { return len(bodiesOf(s, stmt.KindClaim)) }

// Oversized claims are shrunk. An unpublishable claim is skipped without blocking the others.
func TestOneBadClaim(t *testing.T) {
	w, ctx := newWorld(t), context.Background()
	r, err := Open(ReplicaConfig{Dir: t.TempDir(), Key: keyOf("n1"), Network: w.net, Root: w.root, Engine: crdt.NewModel(), Now: func() time.Time { return testNow }})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if _, err := r.Submit(ctx, w.admit("n1", stmt.RoleNode)); err != nil {
		t.Fatal(err)
	}
	huge, wide := strings.Repeat("x", 4000), strings.Repeat("y", maxClaimText)
	inst := func(n byte) string { return appspec.DocID{n}.String() }
	err = r.SetClaims(ctx, []crdt.Claim{
		{Instance: inst(1), Owner: pub("olga"), Phase: crdt.ClaimRunning, Pack: testPack, Reason: huge, SSHHostKey: huge, Endpoint: "bad\xff"},
		{Instance: inst(2), Owner: pub("olga"), Reason: wide, SSHHostKey: wide, MeshKey: wide, Endpoint: wide},
		{Instance: inst(3), Owner: pub("olga"), Address: wide, Address6: wide, SSHHostKey: wide, MeshKey: wide, Endpoint: wide},
		{Instance: inst(4), Owner: pub("olga"), Slot: appspec.MaxReplicas},
		{Instance: "nonsense", Owner: pub("olga")},
		{Instance: inst(5), Owner: pub("olga"), Phase: crdt.ClaimFetching},
	})
	if err != nil {
		t.Fatal(err)
	}
	got := r.View().ClaimsBy(pub("n1"))
	if len(got) != 3 {
		t.Fatalf("%d claims are published, want 3: %+v", len(got), got)
	}
	for _, c := range got {
		switch c.Instance {
		case inst(1):
			if c.Pack != testPack || len(c.Reason) != maxReason || c.SSHHostKey != "" || c.Endpoint != "" {
				t.Errorf("the oversized claim was shrunk wrongly: %+v", c)
			}
		case inst(2):
			if c.SSHHostKey != wide || c.MeshKey != wide || c.Reason == "" {
				t.Errorf("the oversized claim should keep its keys and a shortened reason: %+v", c)
			}
		}
	}
}

// A node with more addresses and packs than fit still publishes its record.
func TestLargeNodeRegister(t *testing.T) {
	w, ctx := newWorld(t), context.Background()
	r, err := Open(ReplicaConfig{Dir: t.TempDir(), Key: keyOf("n1"), Network: w.net, Root: w.root, Engine: crdt.NewModel()})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if _, err := r.Submit(ctx, w.admit("n1", stmt.RoleNode)); err != nil {
		t.Fatal(err)
	}
	n := crdt.Node{Version: "1", Labels: map[string]string{"formd.accept": strings.Repeat("k", 1800)}}
	for i := range 200 {
		n.Addrs = append(n.Addrs, fmt.Sprintf("/ip6/2001:db8:1111:2222:3333:4444:5555:%04x/udp/51820/quic-v1/p2p/%s", i, pub("n1")))
		n.Holds = append(n.Holds, testPack)
		if i < 32 {
			n.Labels[fmt.Sprintf("l%02d%s", i, strings.Repeat("k", 30))] = strings.Repeat("v", 60)
		}
	}
	if err := r.SetNode(ctx, n); err != nil {
		t.Fatal(err)
	}
	got, _ := r.View().Node(pub("n1"))
	if !slices.Equal(got.Addrs, n.Addrs[:len(got.Addrs)]) || len(got.Addrs) == 0 || len(got.Addrs) > noderecord.MaxAddrs || len(got.Labels) != 33 {
		t.Errorf("%d addresses, %d labels", len(got.Addrs), len(got.Labels))
	}
	n.Addrs, n.Labels = n.Addrs[:3], nil
	if err := r.SetNode(ctx, n); err != nil {
		t.Fatal(err)
	}
	if got, _ = r.View().Node(pub("n1")); len(got.Holds) != noderecord.MaxHolds || len(got.Addrs) != 3 {
		t.Errorf("the record lists %d packs and %d addresses, want MaxHolds and 3", len(got.Holds), len(got.Addrs))
	}
	n.Labels = map[string]string{"a": strings.Repeat("x", 9000), "b": "kept"}
	if err := r.SetNode(ctx, n); err != nil {
		t.Fatal(err)
	}
	if got, _ = r.View().Node(pub("n1")); got.Labels["b"] != "kept" || len(got.Labels) != 1 {
		t.Errorf("labels %v", got.Labels)
	}
}

// tidied returns a node with enough tombstones to raise its floor, and its two live claims.
func tidied(t *testing.T, w *world, fsys fileSystem) (r *Replica, live []crdt.Claim) {
	t.Helper()
	ctx := context.Background()
	r, err := openReplica(ReplicaConfig{Key: keyOf("n1"), Network: w.net, Root: w.root, Engine: crdt.NewModel(), Now: func() time.Time { return testNow }}, fsys)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := r.Submit(ctx, w.raws...); err != nil {
		t.Fatal(err)
	}
	var claims []crdt.Claim
	for i := range maxTombstones + 3 {
		claims = append(claims, crdt.Claim{Instance: appspec.DocID{byte(i), byte(i >> 8)}.String(), Owner: pub("olga"), Phase: crdt.ClaimRunning})
	}
	if err := errors.Join(r.SetNode(ctx, crdt.Node{Version: "1"}), r.SetClaims(ctx, claims), r.SetClaims(ctx, claims[:2])); err != nil {
		t.Fatal(err)
	}
	return r, claims[:2]
}

// A node re-signs its claims and raises its floor above the tombstones. Its claims never disappear
// meanwhile.
func TestTombstonesStayFew(t *testing.T) {
	w, ctx := newWorld(t), context.Background()
	w.admit("n1", stmt.RoleNode)
	disk := newMemFS(1)
	r, live := tidied(t, w, disk)
	peer := w.state()
	follow := func() {
		t.Helper()
		applyAll(peer, r.state.Held())
		for _, v := range []*crdt.View{r.View(), peer.View()} {
			got := v.ClaimsBy(pub("n1"))
			if len(got) != 2 || got[0].Instance != live[0].Instance && got[1].Instance != live[0].Instance {
				t.Fatalf("claims %+v", got)
			}
		}
	}
	follow()
	if n := len(slices.DeleteFunc(bodiesOf(r.state.State, stmt.KindClaim), func(b registerBody) bool { return !b.Gone })); n != maxTombstones+1 || heldClaims(peer) != n+2 {
		t.Fatalf("%d tombstones, and the peer stores %d claims; want maxTombstones+1, and two more claims than tombstones", n, heldClaims(peer))
	}
	past := r.state.Held()
	for range 2 {
		if err := r.pruneTombstones(ctx); err != nil {
			t.Fatal(err)
		}
		follow()
	}
	if heldClaims(r.state.State) != 2 || heldClaims(peer) != 2 {
		t.Fatalf("after pruning the node stores %d claims and the peer %d, want 2 each", heldClaims(r.state.State), heldClaims(peer))
	}
	applyAll(peer, past)
	if heldClaims(peer) != 2 {
		t.Fatal("replaying old statements restored pruned claims")
	}
	size := r.log.sizeBytes()
	if err := errors.Join(r.pruneTombstones(ctx), r.pruneTombstones(ctx), r.SetNode(ctx, crdt.Node{Version: "1"}), r.SetClaims(ctx, live)); err != nil || r.log.sizeBytes() != size {
		t.Fatalf("pruning and publishing with nothing changed wrote %d bytes (%v)", r.log.sizeBytes()-size, err)
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}

	// The next run voids the statements of earlier runs, once.
	r, err := openReplica(ReplicaConfig{Key: keyOf("n1"), Network: w.net, Root: w.root, Engine: crdt.NewModel(), Now: func() time.Time { return testNow }}, disk)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(r.SetNode(ctx, crdt.Node{Version: "2"}), r.SetClaims(ctx, live), r.pruneTombstones(ctx), r.pruneTombstones(ctx)); err != nil {
		t.Fatal(err)
	}
	follow()
	if n := bodiesOf(r.state.State, stmt.KindNode)[0]; n.Floor.Epoch != 2 {
		t.Fatalf("the floor after the restart is %+v, want epoch 2", n.Floor)
	}
}

// After any fault while the floor is raised, the claims survive a reboot and the next attempt
// succeeds.
func TestFaultWhileTheFloorRises(t *testing.T) {
	testtier.NeedSlow(t)
	w, ctx := newWorld(t), context.Background()
	w.admit("n1", stmt.RoleNode)
	raise := func(r *Replica) error { return errors.Join(r.pruneTombstones(ctx), r.pruneTombstones(ctx)) }
	clean := newMemFS(0)
	r, _ := tidied(t, w, clean)
	before := clean.ops
	if err := raise(r); err != nil {
		t.Fatal(err)
	}
	faults := clean.ops - before
	if faults < 4 {
		t.Fatalf("raising the floor took %d disk operations, want at least 4", faults)
	}
	for at := 1; at <= faults; at++ {
		for kind := range faultCount {
			what := fmt.Sprintf("operation %d, fault %d", at, kind)
			disk := newMemFS(uint64(at)*100 + uint64(kind))
			r, live := tidied(t, w, disk)
			disk.failAt, disk.fault = disk.ops+at, kind
			_ = raise(r) // it may fail; only the resulting state matters
			r, err := openReplica(ReplicaConfig{Key: keyOf("n1"), Network: w.net, Root: w.root, Engine: crdt.NewModel()}, disk.reboot())
			if err != nil {
				t.Fatalf("%s: reopen: %v", what, err)
			}
			if got := r.View().ClaimsBy(pub("n1")); len(got) != 2 {
				t.Fatalf("%s: claims %+v", what, got)
			}
			if err := errors.Join(r.SetNode(ctx, crdt.Node{Version: "1"}), r.SetClaims(ctx, live), raise(r)); err != nil {
				t.Fatalf("%s: %v", what, err)
			}
			if n := bodiesOf(r.state.State, stmt.KindNode)[0]; heldClaims(r.state.State) != 2 || n.Floor.Epoch != 2 {
				t.Fatalf("%s: %d claims are stored with the floor %+v, want 2 claims and epoch 2", what, heldClaims(r.state.State), n.Floor)
			}
		}
	}
}
