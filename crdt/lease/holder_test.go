package lease

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// A renewal without a majority is counted once, however it ends. Rounds without a lease are not
// counted.
func TestHolderCountsFailedRenewals(t *testing.T) {
	voters := []stmt.Key{{1}, {2}, {3}}
	grants := map[bool]Answer{true: {Granted: true}, false: {Reason: "no"}}
	h := NewHolder(times, Request{Instance: "web", Set: SetOf(0, voters), Holder: stmt.Key{1}}, voters, 7, 0)
	for _, s := range []struct {
		at      int
		what    string
		answers []bool // of the voters in their order; those that are missing do not answer
		held    bool
		failed  uint64
	}{
		{at: 100, what: "nobody grants it", answers: []bool{false, false}},
		{at: 120, what: "most grant it", answers: []bool{true, true}, held: true},
		{at: 130, what: "most renew it", answers: []bool{true, false, true}, held: true},
		{at: 140, what: "most refuse", answers: []bool{true, false, false}, held: true, failed: 1},
		{at: 145, what: "one answers", answers: []bool{true}, held: true, failed: 1},
		{at: 151, what: "the former round has ended, and this one fails", answers: []bool{false, false}, held: true, failed: 3},
		{at: 160, what: "the lease has ended: these are no renewals", answers: []bool{false, false}, failed: 3},
		{at: 190, what: "again", answers: []bool{false, false}, failed: 3},
	} {
		now := time.Duration(s.at) * time.Second
		asks := h.Tick(now)
		if len(asks) != len(voters) {
			t.Fatalf("at %ds: %d questions", s.at, len(asks))
		}
		for i, ok := range s.answers {
			h.Answer(now, asks[i].To, asks[i].Nonce, grants[ok])
		}
		if held := now < h.Until(); held != s.held || h.Failed() != s.failed {
			t.Errorf("at %ds, %s: held %v, %d renewals failed; want %v, %d", s.at, s.what, held, h.Failed(), s.held, s.failed)
		}
	}
}

// A node without a lease reports which voters refuse and which do not answer. During a round, it
// reports the previous round.
func TestHolderExplainsMissingVotes(t *testing.T) {
	voters := []stmt.Key{{1}, {2}, {3}}
	show := func(k stmt.Key) string { return string('a' + rune(k[0]) - 1) }
	h := NewHolder(times, Request{Instance: "web", Set: SetOf(0, voters), Holder: stmt.Key{1}}, voters, 7, 0)
	full := Answer{Reason: "its disk is full"}
	for _, s := range []struct {
		at      int
		answers []Answer
		want    string
	}{
		{100, []Answer{{Granted: true}, full}, "0 of 3 voters grant the lease"},
		{110, nil, "1 of 3 voters grant the lease: b refuses: its disk is full; c does not answer"},
		{120, []Answer{{Granted: true}, full, full}, "1 of 3 voters grant the lease: b refuses: its disk is full; c refuses: its disk is full"},
		{130, []Answer{{Granted: true}, {Granted: true}}, ""},
	} {
		now := time.Duration(s.at) * time.Second
		asks := h.Tick(now)
		for i, a := range s.answers {
			h.Answer(now, asks[i].To, asks[i].Nonce, a)
		}
		if got := h.Explain(now, show); got != s.want {
			t.Errorf("at %ds: %q, want %q", s.at, got, s.want)
		}
	}
}

// A round that fails just after a lease has ended keeps its votes, because the VM's shim may be
// late by the margin. A holder without a VM releases them at once.
func TestVotesAreKeptUntilTheVMHasStopped(t *testing.T) {
	voters := []stmt.Key{{1}, {2}, {3}}
	for _, s := range []struct {
		what  string
		until time.Duration // of the earlier lease; 0: there was no VM
		after time.Duration // the round fails this long after until, or after 100 s
		gives int
	}{
		{"the lease has not expired", 100 * time.Second, -time.Second, 0},
		{"the lease has just expired", 100 * time.Second, 0, 0},
		{"the shim may still be stopping the VM", 100 * time.Second, times.Margin - 1, 0},
		{"the VM has stopped", 100 * time.Second, times.Margin, 1},
		{"there was no VM", 0, 0, 1},
	} {
		h := NewHolder(times, Request{Instance: "web", Set: SetOf(0, voters), Holder: stmt.Key{1}}, voters, 7, s.until)
		now := 100*time.Second + s.after
		asks := h.Tick(now)
		var back []Ask
		for i, a := range []Answer{{Granted: true}, {Reason: "no"}, {Reason: "no"}} {
			back = append(back, h.Answer(now, asks[i].To, asks[i].Nonce, a)...)
		}
		if len(back) != s.gives {
			t.Errorf("%s: %d votes were released, want %d", s.what, len(back), s.gives)
		}
	}
}
