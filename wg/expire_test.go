package wg

import (
	"testing"
	"time"
)

func TestSessionsFromBeforeASleepEndByTheWallClock(t *testing.T) {
	now := time.Unix(1e9, 0)
	var want []Peer
	have, seen := map[Key]programmedPeer{}, map[Key]Status{}
	for n, age := range []time.Duration{time.Hour, 170 * time.Second, 100 * time.Second, time.Second} {
		key := Key{byte(n)}
		want, have[key], seen[key] = append(want, Peer{Key: key, Fixed: true}), programmedPeer{}, Status{Handshake: now.Add(-age)}
	}
	if removals, next := dropExpired(want, have, seen, time.Time{}, now); len(removals) > 0 || next != 0 {
		t.Errorf("without a sleep: %v, and more in %v", removals, next)
	}
	removals, next := dropExpired(want, have, seen, now.Add(-time.Minute), now)
	if len(removals) != 1 || removals[0].PublicKey != want[0].Key || len(have) != 3 || next != 10*time.Second {
		t.Errorf("after a sleep: %v, and more in %v", removals, next)
	}
}
