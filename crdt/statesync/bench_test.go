package statesync

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// BenchmarkUpdate changes one idle instance among 2,000, from the Author to the next View, in
// memory.
func BenchmarkUpdate(b *testing.B) {
	w := newWorld(b)
	for o := range 20 {
		owner := fmt.Sprintf("owner-%d", o)
		w.admit(owner, stmt.RoleOwner)
		a := w.author(owner, nil)
		for i := range 100 {
			_, raws, err := a.Create(appspec.Spec{
				Name: fmt.Sprintf("app-%d", i), Replicas: 3,
				Pack: testPack, VCPU: 1, MemoryBytes: 1 << 29, DiskBytes: 5 << 30, Expose: []string{"8080/tcp"},
				Env: map[string]string{"PORT": "8080", "MODE": "production"},
			})
			if err != nil {
				b.Fatal(err)
			}
			w.raws = append(w.raws, raws...)
		}
	}
	r := w.open(b, newMemFS(1), false)
	applyAll(r.state.State, w.raws)
	r.state.TakeAccepted()
	r.View()
	a := w.author("owner-0", r.OwnerStatements(pub("owner-0")))
	ids := a.Instances()
	b.ResetTimer()
	for i := range b.N {
		a.Now = func() time.Time { return testNow.Add(time.Duration(i+1) * time.Hour) } // each instance is idle
		made, err := a.Set(ids[i%len(ids)].ID, func(s *appspec.Spec) { s.Restart++ })
		if err == nil {
			_, err = r.Submit(context.Background(), made...)
		}
		if err != nil {
			b.Fatal(err)
		}
		r.View()
	}
}
