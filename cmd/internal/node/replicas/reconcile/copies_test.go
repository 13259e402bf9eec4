package reconcile

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies"
	"github.com/formthefog/formation/store/rootnode"
)

// fakeCopier becomes the holder of whatever it is asked to found. Its data is never safe.
type fakeCopier struct {
	self stmt.Key

	mu    sync.Mutex
	wants []copies.Want // nil before the first Set
	held  map[string]copies.Status
}

func (c *fakeCopier) Set(wants []copies.Want) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wants = append([]copies.Want{}, wants...)
	for _, w := range wants {
		if w.Found {
			record := copyrules.FirstRecord(7, copyrules.Member{Node: c.self, ID: 1}, w.Mode)
			c.held = map[string]copies.Status{w.ID: {Owner: w.Owner, Record: record, Holds: true, HasCopy: true, Whole: true, Listed: true}}
		}
	}
}

func (c *fakeCopier) Statuses() map[string]copies.Status {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.held
}

func (*fakeCopier) Changed() <-chan struct{} { return nil }

func (c *fakeCopier) lastWants() []copies.Want {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.wants
}

func TestCopyingServiceGetsWishesOnlyWhileTheNodeDecides(t *testing.T) {
	t.Parallel()
	l := newLibrary()
	m := &machine{t: t, hub: newHub(), lib: l, dir: t.TempDir(), n: 1, key: stmt.KeyOf(keyOf(1)), shelf: newFakeStore(l), out: make(chan struct{})}
	copier := &fakeCopier{self: m.key}
	m.copier = copier
	m.barred.Store(true)
	m.start()
	t.Cleanup(m.kill)
	<-m.state.Synced(0)
	o := ship(t, m, l.add("one", rootnode.RunConfig{}), 1)
	o.set(m, func(s *appspec.Spec) {
		s.Replicate, s.Labels = appspec.ReplicateStrict, map[string]string{nodelabel.Copies: nodelabel.CopiesKept}
	})
	within(t, 20*time.Second, "the node sees the instance", func() error {
		if s := findSpec(m.rec.World(), o.id); s == nil || !s.HasCopies() {
			return fmt.Errorf("it sees %v", s)
		}
		return nil
	})
	id := appspec.VMID(o.id, 0)
	if _, err := m.rec.AdmitCopy(id, m.key, false); err == nil || copier.lastWants() != nil {
		t.Errorf("before it decides, the node wants %v and admits a voter: %v", copier.lastWants(), err == nil)
	}

	m.barred.Store(false)
	m.rec.Kick()
	within(t, 20*time.Second, "the node publishes its part, and wants to hold", func() error {
		parts, wants := m.state.View().Copies(o.id), copier.lastWants()
		if len(parts) != 1 || !parts[0].Copy.Holds || len(wants) != 1 || !wants[0].Hold || wants[0].Found || wants[0].Mode != copyrules.Strict {
			return fmt.Errorf("it publishes %v and wants %v", parts, wants)
		}
		return nil
	})
	for asked, isValid := range map[string]bool{id: true, o.id + "-00": false, o.id + "-1": false, "../x": false} {
		if _, err := m.rec.AdmitCopy(asked, m.key, false); (err == nil) != isValid {
			t.Errorf("a question about %q: %v", asked, err)
		}
	}
	if m.rec.IsRestoreUnsafe(id) {
		t.Error("a restore is unsafe although the spec has none")
	}
	o.set(m, func(s *appspec.Spec) { s.Restores = map[int]appspec.Restore{0: {ID: "r1"}} })
	within(t, 20*time.Second, "a restore waits for the standbys", func() error {
		if parts := m.state.View().Copies(o.id); !parts[0].Copy.Unsafe || !m.rec.IsRestoreUnsafe(id) {
			return fmt.Errorf("it publishes %v", parts)
		}
		return nil
	})

	close(m.out)
	within(t, 20*time.Second, "the removed node wants nothing", func() error {
		if wants := copier.lastWants(); len(wants) > 0 {
			return fmt.Errorf("it wants %v", wants)
		}
		return nil
	})
}
