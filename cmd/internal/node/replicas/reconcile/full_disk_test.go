package reconcile

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/store/rootnode"
)

// breakVotes keeps the node from writing its votes, as a full disk does. mend undoes that.
func (m *machine) breakVotes() (mend func()) {
	m.t.Helper()
	dir := filepath.Join(m.dir, "leases")
	away := dir + ".away"
	must(m.t, os.Rename(dir, away))
	return func() {
		m.t.Helper()
		must(m.t, os.Rename(away, dir))
	}
}

// Voters that cannot write their votes publish that, and the claim of the paused replica names
// them. The replica resumes when their disks work again.
func TestVotersThatCannotWriteAreNamed(t *testing.T) {
	f := newFence(t)
	holder := f.serves("the replica runs", nil)
	var mends []func()
	var names []string
	for _, m := range f.ms {
		if m != holder {
			mends = append(mends, m.breakVotes())
			names = append(names, holder.state.View().ShowNode(m.key)+" refuses: it cannot write its votes: no such file or directory")
		}
	}
	within(t, 30*time.Second, "the claim names the voters", func() error {
		for _, c := range holder.state.View().ClaimsBy(holder.key) {
			if c.Ready || !strings.Contains(c.Reason, names[0]) && !strings.Contains(c.Reason, names[1]) {
				return fmt.Errorf("%+v; want one of %q", c, names)
			}
		}
		return nil
	})
	within(t, 30*time.Second, "the holder sees that two voters cannot write", func() error {
		e := explain.Electorates(holder.rec.WorldOf(holder.state.View()))
		if len(e) != 1 || len(e[0].Full) != 2 || !e[0].Lost() {
			return fmt.Errorf("%+v", e)
		}
		return nil
	})
	for _, mend := range mends {
		mend()
	}
	f.serves("the replica runs again", nil)
	within(t, 30*time.Second, "the voters stop reporting write errors", func() error {
		for _, m := range f.ms {
			if n, _ := holder.state.View().Node(m.key); nodelabel.Unwritable(n.Labels) || m.leases.VoteWriteError() != "" {
				return fmt.Errorf("%d: %v, %v", m.n, n.Labels, m.leases.VoteWriteError())
			}
		}
		return nil
	})
}

// A node whose disk fills up offers only what its replicas have. They stay, and no other replica
// arrives until there is room.
func TestAFullDiskTakesNoReplica(t *testing.T) {
	t.Parallel()
	h, l := newHub(), newLibrary()
	p := l.add("one", rootnode.RunConfig{})
	m := newMachine(t, h, l, 1)
	web := ship(t, m, p, 1)
	web.waitReady(m, 1)
	has := m.rec.WorldOf(m.state.View()).Used(m.key).Disk
	m.disk.Store(0)
	m.rec.Kick()
	within(t, 20*time.Second, "the offer", func() error {
		if n, _ := m.state.View().Node(m.key); n.Total.Disk != has || has == 0 {
			return fmt.Errorf("%d bytes of disk are offered, %d used", n.Total.Disk, has)
		}
		return nil
	})
	id, raws, err := web.a.Create(appspec.Spec{Name: "db", Replicas: 1, Pack: p, VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30})
	must(t, err)
	db := &owner{t, web.a, id}
	db.submit(m, raws)
	within(t, 20*time.Second, "the node sees the new instance", func() error {
		if w := m.rec.World(); len(w.Instances) != 2 {
			return errors.New("it is not")
		}
		return nil
	})
	if claims := m.state.View().Claims(id); len(claims) != 0 {
		t.Errorf("a node with a full disk claimed %+v", claims)
	}
	web.waitReady(m, 1)
	m.disk.Store(100 << 30)
	m.rec.Kick()
	db.waitReady(m, 1)
}
