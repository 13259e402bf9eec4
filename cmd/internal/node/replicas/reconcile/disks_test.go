package reconcile

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store/rootnode"
)

// A disk that is set aside fits only the files of its pack. Both are kept until the owner deletes
// the instance.
func TestPackOfADiskIsKept(t *testing.T) {
	t.Parallel()
	h, l := newHub(), newLibrary()
	one, two := l.add("one", rootnode.RunConfig{}), l.add("two", rootnode.RunConfig{})
	m := newMachine(t, h, l, 1)
	o := ship(t, m, one, 1)
	o.waitReady(m, 1)
	o.set(m, func(s *appspec.Spec) {
		s.Pack = two
		s.NameDisk("fresh")
	})
	within(t, 20*time.Second, "the first disk is set aside, with its pack", func() error {
		if aside := m.vms.AsideDisks(); len(aside) != 1 || aside[0].Pack != one {
			return fmt.Errorf("%+v", aside)
		}
		return nil
	})
	o.waitReady(m, 1)
	holds := func(want ...string) {
		t.Helper()
		m.rec.packs.collectGarbage(context.Background())
		slices.Sort(want)
		if got := slices.Sorted(slices.Values(m.rec.packs.completePacks())); !slices.Equal(got, want) {
			t.Errorf("the node stores the packs %v, want %v", got, want)
		}
	}
	holds(one, two)
	raws, err := o.a.Delete(o.id)
	must(t, err)
	o.submit(m, raws)
	within(t, 20*time.Second, "the disks are deleted", func() error {
		if aside, vms := m.vms.AsideDisks(), m.vms.List(); len(aside)+len(vms) > 0 {
			return fmt.Errorf("%+v, %+v", aside, vms)
		}
		return nil
	})
	holds()
}

// A host's reboot takes longer than the takeover delay, so another node runs the replica with an
// empty disk. The host takes the replica back with its data, and the other disk is set aside.
func TestRebootedHostTakesItsReplicaBack(t *testing.T) {
	h, l := newHub(), newLibrary()
	p := l.add("one", rootnode.RunConfig{})
	ms := []*machine{newMachine(t, h, l, 1), newMachine(t, h, l, 2)}
	o := ship(t, ms[0], p, 1)
	first, other := ms[0], ms[1]
	if o.waitReady(ms[1], 1)[0] == other.key {
		first, other = other, first
	}
	disk := func(m *machine) string { return filepath.Join(m.dir, "vms", appspec.VMID(o.id, 0), "disk.raw") }
	on := func(m *machine, what string) {
		t.Helper()
		within(t, 20*time.Second, what, func() error {
			held, err := o.ready(other, 1)
			if err == nil && held[0] != m.key {
				err = fmt.Errorf("%s has it", stmt.Key(held[0]))
			}
			return err
		})
	}
	f, err := os.OpenFile(disk(first), os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteString("precious")
		err = errors.Join(err, f.Close())
	}
	must(t, err)

	first.kill()
	on(other, "takeover")
	first.start()
	on(first, "the replica returns")
	got := make([]byte, 8)
	f, err = os.Open(disk(first))
	if err == nil {
		_, err = f.Read(got)
		err = errors.Join(err, f.Close())
	}
	if err != nil || string(got) != "precious" {
		t.Errorf("the disk contains %q, want its old data: %v", got, err)
	}
	within(t, 20*time.Second, "the other disk is set aside", func() error {
		if aside := other.vms.AsideDisks(); len(aside) != 1 || len(other.vms.List()) != 0 {
			return fmt.Errorf("%+v, %+v", aside, other.vms.List())
		}
		return nil
	})
}
