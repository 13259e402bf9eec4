package statesync

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// A node is forgotten after a week of being dead, across restarts and compactions. A day alive
// resets the time.
func TestAge(t *testing.T) {
	w, id := gone(t)
	ctx, disk := context.Background(), newMemFS(3)
	open := func() *Replica {
		t.Helper()
		r, err := openReplica(ReplicaConfig{Key: keyOf("n1"), Network: w.net, Root: w.root, Engine: crdt.NewModel(), Now: func() time.Time { return testNow }}, disk)
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	again := func(r *Replica) *Replica {
		t.Helper()
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
		return open()
	}
	r := open()
	if _, err := r.Submit(ctx, w.raws...); err != nil {
		t.Fatal(err)
	}
	full := r.Fingerprint()
	dead := []stmt.Key{pub("n1"), pub("n2")} // n1 is the replica itself, which must be ignored
	days := func(n int, dead ...stmt.Key) {
		t.Helper()
		for range n {
			if err := r.Age(dead, 24*time.Hour); err != nil {
				t.Fatal(err)
			}
		}
	}
	days(6, dead...)
	days(1) // alive
	days(4, dead...)
	r = again(r)
	days(2, dead...)
	if len(r.View().Nodes()) != 2 {
		t.Fatal("the dead node was forgotten too early")
	}
	changed := r.changed
	days(1, dead...)
	select {
	case <-changed:
	default:
		t.Error("watchers were not notified of the new view")
	}
	check := func(when string) {
		t.Helper()
		v := r.View()
		if len(v.Nodes()) != 1 || len(v.Claims(id)) != 0 || len(r.Forgotten()) != 1 || r.Fingerprint() != full {
			t.Fatalf("%s: %d nodes, %d claims, forgotten %v", when, len(v.Nodes()), len(v.Claims(id)), r.Forgotten())
		}
	}
	check("after a week")
	r = again(r)
	check("after a restart")
	if err := r.log.rewriteWith(r.state.Held()); err != nil {
		t.Fatal(err)
	}
	r = again(r)
	check("after the log was compacted")
	if _, err := r.Submit(ctx, newWorld(t).node("n2", 2, 1, crdt.Node{})); err != nil || len(r.View().Nodes()) != 2 {
		t.Fatalf("the forgotten node published a new record but is not in the view (%v)", err)
	}
	r = again(r)
	if len(r.View().Nodes()) != 2 || len(r.Forgotten()) != 0 {
		t.Fatal("the node that returned is forgotten again after a restart")
	}
	days(7, dead...)
	if len(r.Forgotten()) != 1 {
		t.Fatal("the node was not forgotten after being dead for another week")
	}
	// A permanent revocation removes the forgotten node too.
	if _, err := r.Submit(ctx, w.member(stmt.MemberBody{Key: pub("n2"), Role: stmt.RoleNode, Revoked: true})); err != nil {
		t.Fatal(err)
	}
	r = again(r)
	if len(r.Forgotten()) != 0 {
		t.Fatal("a revoked node is still listed as forgotten")
	}
	disk.dir[ageingName].data[7] ^= 1
	if r = again(r); len(r.deadFor) != 0 {
		t.Fatal("the entries of a damaged ageing file were loaded")
	}
}

// A node that is cut off from a large swarm does not forget the swarm.
func TestAgeCutOff(t *testing.T) {
	w := newWorld(t)
	disk := newMemFS(4)
	r, err := openReplica(ReplicaConfig{Key: keyOf("n0"), Network: w.net, Root: w.root, Engine: crdt.NewModel()}, disk)
	if err != nil {
		t.Fatal(err)
	}
	var all []stmt.Key
	for i := range 2 * smallSwarm {
		name := "n" + string(rune('0'+i))
		w.admit(name, stmt.RoleNode)
		w.node(name, 1, 1, crdt.Node{})
		all = append(all, pub(name))
	}
	applyAll(r.state.State, w.raws)
	if err := r.Age(all[1:], 8*24*time.Hour); err != nil || len(r.Forgotten()) != 0 {
		t.Fatalf("%d are forgotten (%v)", len(r.Forgotten()), err)
	}
	if err := r.Age(all[1:smallSwarm], 8*24*time.Hour); err != nil || len(r.Forgotten()) != smallSwarm-1 {
		t.Fatalf("%d are forgotten (%v)", len(r.Forgotten()), err)
	}
}

func FuzzAgeing(f *testing.F) {
	w, _ := gone(f)
	disk := newMemFS(5)
	r, err := openReplica(ReplicaConfig{Key: keyOf("n1"), Network: w.net, Root: w.root, Engine: crdt.NewModel()}, disk)
	if err != nil {
		f.Fatal(err)
	}
	applyAll(r.state.State, w.raws)
	if err := errors.Join(r.Age([]stmt.Key{pub("n2"), pub("n9")}, AgeAfter-time.Hour), r.Age([]stmt.Key{pub("n2")}, time.Hour)); err != nil {
		f.Fatal(err)
	}
	f.Add(disk.dir[ageingName].data)
	f.Fuzz(func(t *testing.T, b []byte) {
		disk := newMemFS(6)
		disk.dir[ageingName] = &inode{data: b}
		r, err := openReplica(ReplicaConfig{Key: keyOf("n1"), Network: w.net, Root: w.root, Engine: crdt.NewModel()}, disk)
		if err != nil {
			t.Fatal(err)
		}
		if err := r.Age(nil, time.Hour); err != nil {
			t.Fatal(err)
		}
	})
}
