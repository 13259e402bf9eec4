package disklog_test

import (
	"testing"
	"testing/synctest"
	"time"
)

// newDoubtedGroup has one standby, and a holder whose guest has refused its changed disk.
func newDoubtedGroup(t *testing.T) *group {
	g := newGroup(t, 1, gib)
	g.commit(0, 100*kib)
	settle()
	g.holder.damage(100)
	check(t, g.log.Doubt(true))
	return g
}

func TestADoubtedHolderDoesNotOverwriteItsStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newDoubtedGroup(t)
		time.Sleep(time.Hour)
		g.standbys[0].expect(g.want)

		check(t, g.log.Close())
		g.holder.reopen()
		feed(t, must(g.holder.Lead(rule(1, g.holder, g.standbys...))), g.standbys[0])
		time.Sleep(time.Hour)
		g.standbys[0].expect(g.want)
	})
}

func TestADoubtedHolderGetsItsSuccessorsData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newDoubtedGroup(t)
		check(t, g.log.Close())
		settle()
		g.holder.reopen()
		next := g.standbys[0]
		must(next.Seal(2))
		feed(t, must(next.Lead(rule(2, next, g.holder))), g.holder)
		settle()
		g.holder.expect(g.want)
	})
}

func TestStandbysGetADoubtedDiskThatTheGuestAccepts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newDoubtedGroup(t)
		g.want.write(1, []byte("damage"), 100)
		check(t, g.log.Doubt(false))
		settle()
		feed(t, g.log, g.standbys[0])
		g.commit(mib, page)
		g.expectEqual()
		check(t, g.log.Compare(t.Context()))
	})
}
