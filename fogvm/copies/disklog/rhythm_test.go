package disklog_test

import (
	"testing"
	"testing/synctest"
)

func TestStandbyHasACommitBeforeTheFlushThatTheGuestsRhythmForetells(t *testing.T) {
	for name, rhythm := range map[string][2]int{"a database": {1, 1}, "a journal": {3, 1}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, 1, gib)
				for round := range 6 {
					writes := rhythm[round%2]
					for n := 1; n <= writes; n++ {
						g.write(0, 4*kib)
						synctest.Wait()
						s := status(g.log)
						if has, want := s.Acks[0].Position == s.Position, round >= 2 && n == writes; has != want {
							t.Fatalf("round %d, write %d: the standby has committed it: %v, want %v", round, n, has, want)
						}
					}
					check(t, g.log.Flush())
				}
			})
		})
	}
}
