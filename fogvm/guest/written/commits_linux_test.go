package written

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
)

// commit returns the present pack with the disk's files on top, which keep their times.
func (m *machine) commit() Pack {
	l := m.newLayer(func(string) {})
	m.runIn(l.Folder, "cp -a "+filepath.Join(m.home, UpperFolder)+"/. .")
	m.runIn(m.home, "echo "+l.ID+" >>"+guestwire.OwnLayersFile)
	return packOf(append([]Layer{l}, m.pack.Layers...)...)
}

// switchTo releases a pack that must change nothing that the app sees.
func (m *machine) switchTo(p Pack) {
	m.t.Helper()
	before := m.describe()
	m.stop()
	m.start(p, "")
	if got := m.describe(); !maps.Equal(got, before) || len(m.hidden) > 0 {
		m.t.Fatalf("the app sees %q, want %q; data is said to hide %q", got, before, m.hidden)
	}
}

func TestCommitAndItsRollbackLeaveTheDiskAsItIs(t *testing.T) {
	m := newMachine(t, needMounts(t))
	first := m.build("put main v1; put conf TEMPLATE; put motd hello; put script x; put dist/a v1")
	m.start(first, "put key secret; put conf filled")
	m.run(`db shop.db order; put shop.db-journal x; put unchanged.db order; put unzipped x; touch -d 2020-01-01 unzipped
		put queue/new/1 x; put queue/old/1 x; put server.pid 7; rm motd; chmod 700 script; rm -r dist; put dist/b built`)
	committed := m.commit()
	m.run("db shop.db later; rm -r shop.db-journal server.pid queue/old; mv queue/new/1 queue/done")
	for _, p := range []Pack{committed, first, committed} {
		m.switchTo(p)
	}
	m.run("rm queue/done unzipped; put second x")
	for _, p := range []Pack{m.commit(), committed, first} {
		m.switchTo(p)
	}
	if left, err := os.ReadDir(filepath.Join(m.root, "queue/new")); err != nil || len(left) > 0 {
		t.Errorf("an empty folder lists %v: %v", left, err)
	}
}

func TestPackWithoutTheCommitKeepsCommittedData(t *testing.T) {
	m := newMachine(t, needMounts(t))
	m.start(m.build("put main v1; put conf v1"), "chown 1000 main; put key secret; put conf 'v1 filled'")
	m.run("put shop.db order; touch -d 2020-01-01 shop.db")
	m.switchTo(m.commit())
	m.stop()
	if got := m.boot(m.build("put shop.db development")); !slices.Equal(got, []string{"/shop.db"}) {
		t.Fatalf("the conflicts are %q, want /shop.db", []string(got))
	}
	m.start(m.build("put main v2; put conf v2"), "")
	m.wantView(view{"main": "v2", "conf": "v2", "key": "secret", "shop.db": "order"})
}

func TestCommitOfAnotherReplicaIsLikeAnyRelease(t *testing.T) {
	m := newMachine(t, needMounts(t))
	first := m.build("put main v1")
	commitOf := func(script string) Pack { return packOf(m.build(script).Layers[0], first.Layers[0]) }
	m.start(first, "chown 1000 main")
	m.run("put shop.db own")
	m.stop()
	if got := m.boot(commitOf("put shop.db other")); !slices.Equal(got, []string{"/shop.db"}) {
		t.Fatalf("the conflicts are %q, want /shop.db", []string(got))
	}
	m.start(commitOf("put main fixed; put note x"), "")
	m.wantView(view{"main": "fixed", "note": "x", "shop.db": "own"})
	m.stop()
	m.start(first, "")
	m.wantView(view{"main": "v1", "shop.db": "own"})
	m.wantLevel(codes.WrittenData)
}
