package crdt

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
)

func TestAFallbackOutlastsConcurrentChanges(t *testing.T) {
	const nextPack = "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"
	withFallback := func(change func(*appspec.Spec)) func(*appspec.Spec) {
		return func(s *appspec.Spec) {
			before := s.Clone()
			change(s)
			if err := s.SetFallback(&before, nil, time.Minute); err != nil {
				t.Fatal(err)
			}
		}
	}
	withoutFallback := func(change func(*appspec.Spec)) func(*appspec.Spec) {
		return func(s *appspec.Spec) { change(s); s.Fallback = appspec.Fallback{} }
	}
	ship := func(s *appspec.Spec) { s.Pack, s.Disk = nextPack, "next" }
	restart := func(s *appspec.Spec) { s.Restart++ }
	update := func(s *appspec.Spec) { s.Env = map[string]string{"DB": "new", "MORE": "1"} }
	scale := func(s *appspec.Spec) { s.Replicas++ }
	for name, c := range map[string]struct {
		changes []func(*appspec.Spec)
		returns bool
	}{
		"ship and plain restart":      {[]func(*appspec.Spec){withFallback(ship), restart}, true},
		"ship and restart":            {[]func(*appspec.Spec){withFallback(ship), withoutFallback(restart)}, true},
		"ship and plain update":       {[]func(*appspec.Spec){withFallback(ship), update}, true},
		"ship, update and restart":    {[]func(*appspec.Spec){withFallback(ship), withFallback(update), withoutFallback(restart)}, true},
		"update and restart":          {[]func(*appspec.Spec){withFallback(update), withoutFallback(restart)}, true},
		"ship without one and update": {[]func(*appspec.Spec){withoutFallback(ship), withFallback(update)}, false},
		"restart and scale":           {[]func(*appspec.Spec){withoutFallback(restart), scale}, false},
		"plain restart and scale":     {[]func(*appspec.Spec){restart, scale}, false},
	} {
		w := newWorld(t)
		id, base, err := w.author("owner", nil).Create(appspec.Spec{Name: "web", Replicas: 1, Pack: fallbackPack})
		if err != nil {
			t.Fatal(err)
		}
		sign := func(known [][]byte, change func(*appspec.Spec)) [][]byte {
			raws, err := w.author("owner", known).Set(id, change)
			if err != nil {
				t.Fatal(err)
			}
			return raws
		}
		read := func(raws ...[][]byte) appspec.Spec { return w.author("owner", slices.Concat(raws...)).Instances()[0] }
		base = append(base, sign(base, withFallback(func(s *appspec.Spec) { s.Env = map[string]string{"DB": "old"} }))...)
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
		if len(sign(all, func(*appspec.Spec) {})) > 0 {
			t.Errorf("%s: an empty change was signed", name)
		}
		if next := read(all, sign(all, scale)); next.HasFallback() != c.returns || next.Fallback.From != merged.Fallback.From {
			t.Errorf("%s: the next change leaves the fallback %+v", name, next.Fallback)
		}
		if next := read(all, sign(all, withoutFallback(func(*appspec.Spec) {}))); next.HasFallback() {
			t.Errorf("%s: the owner cannot end the fallback", name)
		}
	}
}

func TestARotatedSecretLeavesTheFallbackOfAConcurrentRelease(t *testing.T) {
	w := newWorld(t)
	first := appspec.Spec{Name: "web", Replicas: 1, Pack: fallbackPack}
	id, base, err := w.author("owner", nil).Create(first)
	if err != nil {
		t.Fatal(err)
	}
	sign := func(known [][]byte, change func(*appspec.Spec)) [][]byte {
		raws, err := w.author("owner", known).Set(id, change)
		if err != nil {
			t.Fatal(err)
		}
		return slices.Concat(known, raws)
	}
	former := []appspec.FormerSecret{{Name: "KEPT", Sum: make([]byte, 32)}, {Name: "LEAKED", Sum: make([]byte, 32)}}
	release := func(s *appspec.Spec) {
		s.Restart++
		if err := s.SetFallback(&first, former, time.Minute); err != nil {
			t.Fatal(err)
		}
	}
	base = sign(base, release)
	rotation := sign(base, func(s *appspec.Spec) { s.Fallback.Secrets = former[:1] })
	merged := slices.Concat(sign(sign(base, release), release), rotation[len(base):])
	for _, raws := range [][][]byte{merged, sign(merged, func(s *appspec.Spec) { s.Replicas++ })} {
		if s := w.author("owner", raws).Instances()[0]; !s.HasFallback() || !reflect.DeepEqual(s.Fallback.Secrets, former[:1]) {
			t.Errorf("after %d statements, the fallback is %+v", len(raws), s.Fallback)
		}
	}
}
