package copies_test

import (
	"testing"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
)

func TestIdleVolumeSendsAlmostNothingAndStaysProtected(t *testing.T) {
	withThree(t, rules.Sync, func(s *swarm, a, b, c *node) {
		time.Sleep(2 * time.Minute)
		before := s.sentBytes()
		s.never(20*time.Minute, "a standby is dropped", func() bool { return len(a.status().Record.Standbys) < 2 })
		if rate := (s.sentBytes() - before) / (20 * 60); rate > 30 {
			t.Errorf("the nodes send %d bytes a second", rate)
		}
		if took := a.commit(2); took > 10*time.Millisecond {
			t.Errorf("the next commit took %s", took)
		}
		time.Sleep(2 * time.Minute)
		a.powerOff()
		b.set(b.wantToHold(a, c))
		b.boot()
		b.expect(2)
	})
}

func TestStandbyOfAnIdleVolumeIsDropped(t *testing.T) {
	for name, c := range map[string]struct {
		fail   func(s *swarm, holder, standby *node)
		within time.Duration
	}{
		"when its stream ends":   {func(_ *swarm, _, b *node) { b.powerOff() }, 3 * time.Second},
		"when only a link fails": {func(s *swarm, _, b *node) { s.isolate(b, true) }, 34 * time.Second},
		"when a write needs it":  {func(s *swarm, a, b *node) { s.isolate(b, true); a.commit(2) }, 3500 * time.Millisecond},
		"when its node is dead":  {func(s *swarm, _, b *node) { s.isolate(b, true); b.seemsDead.Store(true) }, 6 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withThree(t, rules.Sync, func(s *swarm, a, b, _ *node) {
				time.Sleep(2*time.Minute + 5*time.Second)
				c.fail(s, a, b)
				s.until(c.within, "a record without it", func() bool { return len(a.status().Record.Standbys) == 1 })
			})
		})
	}
}
