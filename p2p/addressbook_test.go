package p2p

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	ma "github.com/multiformats/go-multiaddr"
	"pgregory.net/rapid"
)

var t0 = time.Unix(1_700_000_000, 0)

func testPeerInfo(i int) peer.AddrInfo {
	return peer.AddrInfo{
		ID:    peer.ID(fmt.Sprintf("peer-%04d", i)),
		Addrs: []ma.Multiaddr{ma.StringCast(fmt.Sprintf("/ip4/10.0.0.%d/tcp/%d", i%250+1, 1000+i))},
	}
}

func testBook(boot ...peer.AddrInfo) *addressBook {
	return newAddressBook("self", tuning{}.withDefaults(), rand.New(rand.NewPCG(1, 2)), boot)
}

func TestBookDialsBootstrapFirstAndBacksOff(t *testing.T) {
	b := testBook(testPeerInfo(1))
	for i := 2; i < 20; i++ {
		b.offerPeer(testPeerInfo(i))
	}
	dial, _ := b.planDials(t0)
	if len(dial) != maxDials || dial[0].ID != testPeerInfo(1).ID {
		t.Fatalf("the first plan dials %v, want maxDials peers with the bootstrap peer first", dial)
	}
	if again, _ := b.planDials(t0); len(again) != 0 {
		t.Errorf("a second plan dials %v while the first dials are still running", again)
	}
	var waits []time.Duration
	now := t0
	for range 12 {
		b.markDialFailed(testPeerInfo(1).ID, now, false)
		e := b.entries[testPeerInfo(1).ID]
		waits = append(waits, e.next.Sub(now))
		now = e.next
		e.dialing = true
	}
	if waits[0] > 2*time.Second || waits[11] < 15*time.Second || waits[11] > 45*time.Second {
		t.Errorf("waits %v: want about 1 s growing to 15–45 s", waits)
	}
}

func TestBookRedialsALostPeerAtOnce(t *testing.T) {
	b := testBook()
	b.markConnected(testPeerInfo(1), t0)
	b.markDisconnected(testPeerInfo(1).ID, t0)
	_, wake := b.planDials(t0)
	if wait := wake.Sub(t0); wait <= 0 || wait > time.Second {
		t.Errorf("a lost peer is redialled after %v, want within 1 s", wait)
	}
	if dial, _ := b.planDials(wake); len(dial) != 1 {
		t.Errorf("the lost peer is not dialled at the wake time %v", wake)
	}
}

func TestBookSleepsWhenAllAreConnected(t *testing.T) {
	b := testBook(testPeerInfo(1))
	b.markConnected(testPeerInfo(1), t0)
	b.markConnected(testPeerInfo(2), t0)
	if dial, wake := b.planDials(t0); len(dial) != 0 || !wake.IsZero() {
		t.Errorf("with all peers connected, the plan dials %v and wakes at %v; want neither", dial, wake)
	}
}

func TestBookExploresWhenWellConnected(t *testing.T) {
	b := testBook()
	for i := range wantPeers {
		b.markConnected(testPeerInfo(i), t0)
	}
	b.markConnected(testPeerInfo(100), t0)
	b.markDisconnected(testPeerInfo(100).ID, t0)
	now, dialled := t0, 0
	for range 3 {
		dial, wake := b.planDials(now)
		for _, d := range dial {
			dialled++
			b.markDialFailed(d.ID, now, false)
		}
		if wake.IsZero() || wake.Sub(now) > 30*time.Second {
			t.Fatalf("the next wake-up is after %v, want within 30 s", wake.Sub(now))
		}
		now = wake
	}
	if dialled == 0 {
		t.Error("the peers on the other side of a partition are never dialled")
	}
}

func TestBookForgets(t *testing.T) {
	b := testBook(testPeerInfo(1))
	b.offerPeer(testPeerInfo(2))
	for range maxUnmetDials {
		b.markDialFailed(testPeerInfo(2).ID, t0, false)
	}
	if b.entries[testPeerInfo(2).ID] != nil {
		t.Error("a peer that never answered is kept")
	}
	b.markConnected(testPeerInfo(3), t0)
	b.markDisconnected(testPeerInfo(3).ID, t0)
	b.markDialFailed(testPeerInfo(3).ID, t0.Add(forgetAfter+time.Hour), false)
	if b.entries[testPeerInfo(3).ID] != nil {
		t.Error("a peer unseen for weeks is kept")
	}
	for range 100 {
		b.markDialFailed(testPeerInfo(1).ID, t0.Add(10*forgetAfter), true)
	}
	if b.entries[testPeerInfo(1).ID] == nil {
		t.Error("a bootstrap peer was dropped from the address book")
	}
}

// The book stays within its limits, dials only known peers, and never one that is connected or
// being dialled.
func TestBookProperties(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		b := testBook(testPeerInfo(0))
		now := t0
		dialing := map[peer.ID]bool{}
		for range rapid.IntRange(1, 400).Draw(t, "steps") {
			i := rapid.IntRange(0, 2*maxBook).Draw(t, "peer")
			pi := testPeerInfo(i)
			now = now.Add(time.Duration(rapid.IntRange(0, 60_000).Draw(t, "ms")) * time.Millisecond)
			switch rapid.IntRange(0, 5).Draw(t, "op") {
			case 0:
				b.offerPeer(pi)
			case 1:
				b.markConnected(pi, now)
			case 2:
				b.markDisconnected(pi.ID, now)
			case 3:
				b.updateAddrs(peer.AddrInfo{ID: pi.ID, Addrs: testPeerInfo(i + 1000).Addrs})
			case 4:
				for id := range dialing {
					b.markDialFailed(id, now, i%2 == 0)
					delete(dialing, id)
				}
			case 5:
				dial, wake := b.planDials(now)
				for _, d := range dial {
					if b.entries[d.ID].connected || dialing[d.ID] || len(d.Addrs) == 0 {
						t.Fatalf("the plan dials %v, which has no address or is busy: connected %v, being dialled %v", d, b.entries[d.ID].connected, dialing[d.ID])
					}
					dialing[d.ID] = true
				}
				if len(dialing) > maxDials {
					t.Fatalf("%d dials at once, want at most maxDials", len(dialing))
				}
				if !wake.IsZero() && wake.Before(now) {
					t.Fatalf("the wake time %v is before the current time %v", wake, now)
				}
			}
			if len(b.entries) > maxBook {
				t.Fatalf("the address book has %d entries, want at most maxBook", len(b.entries))
			}
			if b.entries[testPeerInfo(0).ID] == nil {
				t.Fatal("the bootstrap peer was dropped from the address book")
			}
		}
		// Saved peers can be loaded again.
		saved := b.exportPeers(now)
		c := testBook()
		if err := c.importPeers(saved); err != nil {
			t.Fatal(err)
		}
		if len(c.entries) != len(saved) {
			t.Fatalf("saved %d, recalled %d", len(saved), len(c.entries))
		}
	})
}
