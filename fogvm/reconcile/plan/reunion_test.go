package plan

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// When two halves of a network meet, a node may see the other half's claim before it hears from the
// claim's node. It gives that node time to answer.
func TestNobodyTakesOverInTheMomentOfReunion(t *testing.T) {
	w, _ := world3()
	s := &w.Instances[0]
	s.Replicas, s.Partition, s.Voters = 1, crdt.PartitionStopMinority, []stmt.Key{{1}, {2}, {3}}
	halted, runs := claimOf(2, 0, crdt.ClaimStopped, false), claimOf(3, 0, crdt.ClaimRunning, true)
	halted.Generation, runs.Generation = 1, 2
	w.Claims[s.ID] = []crdt.Claim{halted, runs}
	now := 100 * time.Second
	w.Dead = map[stmt.Key]time.Duration{{3}: now}
	w.Seen = map[stmt.Key]bool{{1}: true, {2}: true}
	in := Input{Self: stmt.Key{1}, World: w, Timers: Timers{Failed: map[Slot]time.Duration{{s.ID, 0}: now - time.Minute}}}
	for after, want := range map[time.Duration]int{time.Second: 0, 9 * time.Second: 0, time.Minute: 1} {
		in.Now = now + after
		if out := Plan(in); len(out.Claims) != want {
			t.Errorf("%v after they met: claims %+v", after, out.Claims)
		}
	}
}
