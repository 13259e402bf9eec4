package reconcile

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/store/rootnode"
)

// A replica keeps its size while its node has no room for a larger one, and grows when there is
// room. The new size then counts.
func TestGrowthWaitsForRoom(t *testing.T) {
	t.Parallel()
	h, l := newHub(), newLibrary()
	p := l.add("one", rootnode.RunConfig{})
	m := newMachine(t, h, l, 1)
	web := ship(t, m, p, 1)
	web.waitReady(m, 1)
	before := m.vms.List()[0]
	grow := func(o *owner, gib uint64, want func(c crdt.Claim, s vmspec.Status) bool) {
		t.Helper()
		o.set(m, func(s *appspec.Spec) { s.MemoryBytes = gib << 30 })
		within(t, 20*time.Second, "the claim", func() error {
			claims, vms := m.state.View().Claims(o.id), m.vms.List()
			i := slices.IndexFunc(vms, func(s vmspec.Status) bool { return s.ID == appspec.VMID(o.id, 0) })
			if len(claims) != 1 || i < 0 || !want(claims[0], vms[i]) {
				return fmt.Errorf("%+v, %+v", claims, vms)
			}
			return nil
		})
	}
	refused := func(c crdt.Claim, _ vmspec.Status) bool {
		return c.Ready && strings.Contains(c.Reason, "not enough memory free")
	}
	grow(web, 9, func(c crdt.Claim, s vmspec.Status) bool {
		return refused(c, s) && s.StartedAt.Equal(before.StartedAt) && s.Size.MemoryBytes == 256<<20
	})
	has := func(gib uint64) func(c crdt.Claim, s vmspec.Status) bool {
		return func(c crdt.Claim, s vmspec.Status) bool { return c.Ready && s.Size.MemoryBytes == gib<<30 }
	}
	grow(web, 5, has(5))
	db := &owner{t, web.a, ""}
	id, raws, err := web.a.Create(appspec.Spec{Name: "db", Replicas: 1, Pack: p, VCPU: 1, MemoryBytes: 1 << 30, DiskBytes: 1 << 30})
	must(t, err)
	db.id = id
	db.submit(m, raws)
	db.waitReady(m, 1)
	grow(db, 4, refused)
	grow(web, 4, has(4))
	within(t, 20*time.Second, "the replica grows once there is room", func() error {
		if s := m.vms.List(); s[0].Size.MemoryBytes+s[1].Size.MemoryBytes != 8<<30 {
			return fmt.Errorf("%+v", s)
		}
		return nil
	})
}

func TestReplicaServesWhileItsDiskGrows(t *testing.T) {
	t.Parallel()
	h, l := newHub(), newLibrary()
	m := newMachine(t, h, l, 1)
	web := ship(t, m, l.add("one", rootnode.RunConfig{}), 1)
	web.set(m, func(s *appspec.Spec) { s.NameDisk("named") })
	current := func() bool {
		spec, _ := m.state.View().Instance(web.id)
		claims := m.state.View().Claims(web.id)
		return len(claims) == 1 && claims[0].Ready && claims[0].SpecGeneration == spec.Generation
	}
	within(t, 20*time.Second, "the replica is ready", func() error {
		if !current() {
			return fmt.Errorf("%+v", m.vms.List())
		}
		return nil
	})
	before := m.vms.List()[0]
	web.set(m, func(s *appspec.Spec) { s.DiskBytes *= 2 })
	within(t, 20*time.Second, "the disk has grown", func() error {
		claim, vm := m.state.View().Claims(web.id)[0], m.vms.List()[0]
		if !claim.Ready || vm.Launches != before.Launches {
			t.Fatalf("the replica stopped serving while its disk grew: %+v, %+v", claim, vm)
		}
		if !current() || vm.Size.DiskBytes != 2*before.Size.DiskBytes {
			return fmt.Errorf("%+v, %+v", claim, vm)
		}
		return nil
	})
}
