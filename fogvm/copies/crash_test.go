package copies_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/disklog"
)

// The trial meets these cases rarely, or never.

func TestAFounderStartsAfterAPowerCutBeforeItsFirstVM(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSwarm(t, 1)
		a := s.nodes[0]
		want := a.wantToHold()
		want.Found = true
		a.set(want)
		service, _ := a.current()
		_, err := service.Borrow(t.Context(), replica)
		s.must(err)
		a.powerOff()
		a.start()
		a.set(a.wantToHold())
		a.boot()
	})
}

func TestTheOwnerFreesAHolderWhoseVotersAreGone(t *testing.T) {
	withThree(t, rules.Sync, func(s *swarm, a, b, c *node) {
		b.powerOff()
		c.powerOff()
		flushed := a.beginCommit(2)
		s.never(time.Minute, "the holder has gone on without its voters", func() bool { return len(flushed) > 0 })
		if status := a.status(); !status.NeedsOwner || len(status.Missing) != 2 {
			s.t.Fatalf("the holder does not ask for the owner: %+v", status)
		}
		want := a.wantToHold(b, c)
		want.Override = rules.Override{Era: 1, After: a.status().Record.Epoch}
		a.set(want)
		s.until(10*time.Second, "the same VM's flush is answered", func() bool { return len(flushed) > 0 })
		s.must(<-flushed)
		b.start()
		c.start()
		a.awaitRecord(want)
		s.until(time.Second, "the holder no longer asks for the owner", func() bool { return !a.status().NeedsOwner })
	})
}

func TestARestoredHolderFetchesWhatItsStandbyHas(t *testing.T) {
	withTwo(t, rules.Sync, func(s *swarm, a, b *node) {
		backup := map[string][]byte{}
		for _, path := range []string{"/votes/" + replica + ".member", "/data/volumes", "/data/log/meta", "/data/log/bounds", "/data/log/journal"} {
			content, err := disklog.ReadFile(a.disk, path)
			s.must(err)
			backup[path] = content
		}
		a.commit(2)
		a.powerOff()
		for path, content := range backup { // in place, as the restore of a whole disk leaves no trace
			f, err := a.disk.Open(path, false)
			s.must(err)
			_, err = f.WriteAt(content, 0)
			s.must(errors.Join(err, f.Truncate(int64(len(content))), f.Sync(), f.Close()))
		}
		a.start()
		a.set(a.wantToHold(b))
		a.boot()
		a.expect(2)
	})
}
