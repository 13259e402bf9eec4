package lease

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// Each line is one request to a voter, at a time in seconds on its clock.
func TestVoter(t *testing.T) {
	one, two := SetOf(0, []stmt.Key{{1}, {2}, {3}}), SetOf(1, []stmt.Key{{1}, {4}, {5}})
	a, b := stmt.Key{0xa}, stmt.Key{0xb}
	type step struct {
		at     int
		why    string
		r      Request
		known  uint64
		reboot string // if set, the voter first restarts in that boot
		lost   bool   // without its memory
		want   bool
	}
	ask := func(k stmt.Key, nonce uint64) Request {
		return Request{Instance: "web", Set: one, Holder: k, Nonce: nonce, Generation: 5}
	}
	with := func(r Request, f func(*Request)) Request { f(&r); return r }
	run := func(r Request, run uint64) Request { r.Run = run; return r }
	in2 := func(r *Request) { r.Set, r.Term = two, 1 }
	for _, tc := range []struct {
		name  string
		steps []step
	}{
		{"a second holder waits for the first lease and the margin", []step{
			{at: 100, r: ask(a, 1), want: true}, {at: 110, r: ask(a, 2), want: true},
			{at: 144, r: ask(b, 1)}, {at: 145, r: ask(b, 2), want: true}, {at: 146, r: ask(a, 3)},
		}},
		{"a released lease is free at once", []step{
			{at: 100, r: ask(a, 1), want: true},
			{at: 101, why: "of another request", r: with(ask(a, 7), func(r *Request) { r.Release = true })},
			{at: 101, why: "not the holder", r: with(ask(b, 1), func(r *Request) { r.Release = true })},
			{at: 102, r: with(ask(a, 1), func(r *Request) { r.Release = true }), want: true},
			{at: 102, r: ask(b, 1), want: true},
			{at: 103, why: "once more, late", r: with(ask(a, 1), func(r *Request) { r.Release = true })},
			{at: 104, r: ask(a, 2)},
		}},
		{"a newer claim blocks new leases of older claims but not renewals", []step{
			{at: 100, r: ask(a, 1), known: 6}, {at: 100, r: ask(a, 2), known: 5, want: true},
			{at: 110, r: ask(a, 3), known: 6, want: true}, {at: 145, r: ask(a, 4), known: 6},
		}},
		{"a voter remembers its grant after a restart", []step{
			{at: 100, r: ask(a, 1), want: true}, {at: 101, reboot: "boot", r: ask(b, 1)}, {at: 101, r: ask(a, 2), want: true},
		}},
		{"after a reboot only the recorded holder gets a grant, for one lease period", []step{
			{at: 1000, r: ask(a, 1), want: true}, {at: 3, reboot: "next", r: ask(b, 1)}, {at: 4, r: ask(a, 2), want: true},
			{at: 38, r: ask(b, 2)}, {at: 39, r: ask(b, 3), want: true},
		}},
		{"a grant to one host does not cover another host with the same key", []step{
			{at: 100, r: run(ask(a, 1), 7), want: true}, {at: 101, r: run(ask(a, 2), 8)},
			{at: 102, why: "it does not say which", r: ask(a, 3)},
			{at: 103, why: "of another machine", r: with(run(ask(a, 1), 8), func(r *Request) { r.Release = true })},
			{at: 104, why: "formd restarted", r: run(ask(a, 4), 7), want: true}, {at: 105, reboot: "boot", r: run(ask(a, 5), 8)},
			{at: 138, r: run(ask(a, 6), 8)}, {at: 139, r: run(ask(a, 7), 8), want: true},
		}},
		{"an upgraded holder keeps its lease", []step{
			{at: 100, r: ask(a, 1), want: true}, {at: 110, r: run(ask(a, 2), 7), want: true}, {at: 111, r: run(ask(a, 3), 8)},
		}},
		{"a voter that lost its memory refuses all requests for one lease period", []step{
			{at: 100, r: ask(a, 1), want: true}, {at: 101, reboot: "boot", lost: true, r: ask(a, 2)}, {at: 102, r: ask(b, 1)},
			{at: 136, r: ask(b, 2), want: true},
		}},
		{"new voters wait for the former voters' lease to expire", []step{
			{at: 100, r: with(ask(b, 1), in2)}, {at: 134, r: with(ask(b, 2), in2)}, {at: 135, r: with(ask(b, 3), in2), want: true},
			{at: 136, why: "the former term", r: ask(b, 4)},
		}},
		{"new voters renew the current holder's lease at once", []step{
			{at: 100, r: with(ask(a, 1), func(r *Request) { in2(r); r.Held = true }), want: true},
			{at: 101, r: with(ask(b, 1), func(r *Request) { in2(r); r.Held = true })},
			{at: 110, why: "it has lost the lease meanwhile", r: with(ask(a, 2), in2)},
			{at: 120, r: with(ask(a, 3), func(r *Request) { in2(r); r.Held = true }), want: true},
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			at := func(s int) time.Duration { return time.Duration(s) * time.Second }
			boot, kept := "boot", &Memory{Boot: "boot"}
			v := NewVoter(times, boot, 0, kept)
			for i, s := range tc.steps {
				if s.reboot != "" {
					boot = s.reboot
					m := v.Memory()
					kept = &m
					if s.lost {
						kept = nil
					}
					v = NewVoter(times, boot, at(s.at), kept)
				}
				if got, _ := v.Ask(at(s.at), s.r, s.known); got.Granted != s.want {
					t.Errorf("step %d, at %ds: %+v, want %v (%s)", i, s.at, got, s.want, s.why)
				}
			}
		})
	}
}
