package disklog_test

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestCopyShowsItsFloorAfterAPowerCut(t *testing.T) {
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			holder := newHolder(t, seed+1, mib)
			l := must(holder.Lead(rule(1, holder)))
			commit := func() {
				check(t, l.WriteAt(0, noise(seed, page), 0))
				check(t, l.Flush())
			}
			commit()
			for range 20 { // nobody writes, and the floor still follows
				status(l)
				time.Sleep(500 * time.Millisecond)
			}
			if s := status(l); s.Floor != s.Position {
				t.Fatalf("the floor is %v at the position %v", s.Floor, s.Position)
			}
			commit()
			floor := status(l).Floor
			holder.fs.PowerCut()
			holder.reopen()
			if holder.State().Position.Before(floor) {
				t.Fatalf("the copy shows %v, below its floor %v", holder.State().Position, floor)
			}
		})
	}
}
