package copies_test

import (
	"testing"
	"testing/synctest"
	"time"

	rules "github.com/formthefog/formation/internal/copyrules"
)

// The trial has found these cases. It meets each of them only in a few runs of a thousand.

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
