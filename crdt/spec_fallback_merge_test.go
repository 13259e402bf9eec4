package crdt

import (
	"reflect"
	"slices"
	"testing"
	"time"
)

func TestAFallbackOutlastsConcurrentChanges(t *testing.T) {
	const nextPack = "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"
	guarded := func(change func(*Spec)) func(*Spec) {
		return func(s *Spec) {
			before := s.clone()
			change(s)
			if err := s.SetFallback(&before, nil, time.Minute); err != nil {
				t.Fatal(err)
			}
		}
	}
	unguarded := func(change func(*Spec)) func(*Spec) {
		return func(s *Spec) { change(s); s.Fallback = Fallback{} }
	}
	ship := func(s *Spec) { s.Pack, s.Disk = nextPack, "next" }
	restart := func(s *Spec) { s.Restart++ }
	update := func(s *Spec) { s.Env = map[string]string{"DB": "new", "MORE": "1"} }
	scale := func(s *Spec) { s.Replicas++ }
	for name, c := range map[string]struct {
		changes []func(*Spec)
		returns bool
	}{
		"ship and plain restart":      {[]func(*Spec){guarded(ship), restart}, true},
		"ship and restart":            {[]func(*Spec){guarded(ship), unguarded(restart)}, true},
		"ship and plain update":       {[]func(*Spec){guarded(ship), update}, true},
		"ship, update and restart":    {[]func(*Spec){guarded(ship), guarded(update), unguarded(restart)}, true},
		"update and restart":          {[]func(*Spec){guarded(update), unguarded(restart)}, true},
		"ship without one and update": {[]func(*Spec){unguarded(ship), guarded(update)}, false},
		"restart and scale":           {[]func(*Spec){unguarded(restart), scale}, false},
		"plain restart and scale":     {[]func(*Spec){restart, scale}, false},
	} {
		w := newWorld(t)
		id, base, err := w.author("owner", nil).Create(Spec{Name: "web", Pack: fallbackPack, Replicas: 1})
		if err != nil {
			t.Fatal(err)
		}
		sign := func(known [][]byte, change func(*Spec)) [][]byte {
			raws, err := w.author("owner", known).Set(id, change)
			if err != nil {
				t.Fatal(err)
			}
			return raws
		}
		read := func(raws ...[][]byte) Spec { return w.author("owner", slices.Concat(raws...)).Instances()[0] }
		base = append(base, sign(base, guarded(func(s *Spec) { s.Env = map[string]string{"DB": "old"} }))...)
		var branches [][]byte
		for _, change := range c.changes {
			branches = append(branches, sign(base, change)...)
		}
		before, merged := read(base), read(base, branches)
		if previous, ok := merged.Previous(); ok != c.returns || ok && (previous.ReleaseID() != before.ReleaseID() || previous.Generation != before.Generation) {
			t.Errorf("%s: the fallback counts: %t, and is %+v", name, ok, merged.Fallback)
		}
		slices.Reverse(branches)
		all := slices.Concat(base, branches)
		if other := read(all); !reflect.DeepEqual(other, merged) {
			t.Errorf("%s: another order gives %+v, want %+v", name, other, merged)
		}
		if len(sign(all, func(*Spec) {})) > 0 {
			t.Errorf("%s: an empty change was signed", name)
		}
		if next := read(all, sign(all, scale)); next.HasFallback() != c.returns || next.Fallback.From != merged.Fallback.From {
			t.Errorf("%s: the next change leaves the fallback %+v", name, next.Fallback)
		}
		if next := read(all, sign(all, unguarded(func(*Spec) {}))); next.HasFallback() {
			t.Errorf("%s: the owner cannot end the fallback", name)
		}
	}
}

func TestARotatedSecretLeavesTheFallbackOfAConcurrentRelease(t *testing.T) {
	w := newWorld(t)
	first := Spec{Name: "web", Pack: fallbackPack, Replicas: 1}
	id, base, err := w.author("owner", nil).Create(first)
	if err != nil {
		t.Fatal(err)
	}
	sign := func(known [][]byte, change func(*Spec)) [][]byte {
		raws, err := w.author("owner", known).Set(id, change)
		if err != nil {
			t.Fatal(err)
		}
		return slices.Concat(known, raws)
	}
	former := []FormerSecret{{Name: "KEPT", Sum: make([]byte, 32)}, {Name: "LEAKED", Sum: make([]byte, 32)}}
	release := func(s *Spec) {
		s.Restart++
		if err := s.SetFallback(&first, former, time.Minute); err != nil {
			t.Fatal(err)
		}
	}
	base = sign(base, release)
	rotation := sign(base, func(s *Spec) { s.Fallback.Secrets = former[:1] })
	merged := slices.Concat(sign(sign(base, release), release), rotation[len(base):])
	for _, raws := range [][][]byte{merged, sign(merged, func(s *Spec) { s.Replicas++ })} {
		if s := w.author("owner", raws).Instances()[0]; !s.HasFallback() || !reflect.DeepEqual(s.Fallback.Secrets, former[:1]) {
			t.Errorf("after %d statements, the fallback is %+v", len(raws), s.Fallback)
		}
	}
}
