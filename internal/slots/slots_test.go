package slots

import (
	"strconv"
	"testing"
)

func takeAll(p *Pool, parties ...string) (releases []func()) {
	for release, ok := p.Take(parties...); ok; release, ok = p.Take(parties...) {
		releases = append(releases, release)
	}
	return releases
}

func TestNoPartyTakesEverySlot(t *testing.T) {
	p := New(1600)
	if got := len(takeAll(p, "shop", "ann")); got != 1400 {
		t.Errorf("one site got %d of 1600 slots, want 7/8", got)
	}
	for site := range 100 {
		takeAll(p, strconv.Itoa(site), "ann")
	}
	if got := len(takeAll(p, "blog", "bob")); got != 88 {
		t.Errorf("another owner's site got %d slots, want 7/8 of the 100 that the first owner must leave", got)
	}
}

func TestSharesBecomeEqualAsConnectionsEnd(t *testing.T) {
	p := New(1500)
	early, late := takeAll(p, "early"), takeAll(p, "late")
	for range 10000 {
		early[0]()
		late[0]()
		early, late = append(early[1:], takeAll(p, "early")...), append(late[1:], takeAll(p, "late")...)
	}
	if len(early) > 720 || len(late) < 680 {
		t.Errorf("the shares are %d and %d, want about 700 each", len(early), len(late))
	}
	for _, release := range append(early, late...) {
		release()
		release()
	}
	if p.Free() != 1500 || len(p.taken) != 0 {
		t.Errorf("%d slots are free at the end, and these are taken: %v", p.Free(), p.taken)
	}
}
