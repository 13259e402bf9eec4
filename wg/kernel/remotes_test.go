//go:build linux

package kernel

import (
	"net/netip"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// listModel is a simple model of remoteMap, least recently used first.
type listModel struct {
	half  int
	lists [2][]netip.AddrPort
	place map[netip.AddrPort]netip.AddrPort
}

func (d *listModel) put(a netip.AddrPort, list int) {
	for i := range d.lists {
		d.lists[i] = slices.DeleteFunc(d.lists[i], func(x netip.AddrPort) bool { return x == a })
	}
	if d.lists[list] = append(d.lists[list], a); len(d.lists[list]) > d.half {
		delete(d.place, d.lists[list][0])
		d.lists[list] = d.lists[list][1:]
	}
}

func (d *listModel) list(a netip.AddrPort) int {
	if slices.Contains(d.lists[1], a) {
		return 1
	}
	return 0
}

func TestRemotesAgainstLists(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		r := &remoteMap{limit: 6}
		d := &listModel{half: 3, place: map[netip.AddrPort]netip.AddrPort{}}
		var places []netip.AddrPort
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			if rapid.Bool().Draw(t, "in") || len(places) == 0 {
				real := netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, 1}), rapid.Uint16Range(1, 9).Draw(t, "port"))
				at, ok := r.toVirtual(real)
				if old, known := d.place[real]; !ok || known && at != old || !known && slices.Contains(places, at) {
					t.Fatalf("toVirtual(%s) = %s (ok %v), earlier %s (known %v); want a stable and unique address", real, at, ok, old, known)
				}
				d.place[real] = at
				d.put(real, d.list(real))
				places = append(places, at)
				continue
			}
			place, met := rapid.SampledFrom(places).Draw(t, "place"), rapid.Bool().Draw(t, "met")
			var want netip.AddrPort
			for real, at := range d.place { // any order: at most one matches
				if at == place {
					want = real
				}
			}
			if got := r.lookupReal(place); got != want {
				t.Fatalf("at %s is %s, want %s", place, got, want)
			}
			got, ok := r.toReal(place, met)
			if ok != want.IsValid() || got != want {
				t.Fatalf("at %s is %s (%v), want %s", place, got, ok, want)
			}
			if ok {
				d.put(want, max(d.list(want), map[bool]int{true: 1}[met]))
			}
		}
		if len(r.byReal) != len(d.place) || len(r.byVirtual) != len(d.place) {
			t.Fatalf("byReal has %d entries and byVirtual %d, want %d", len(r.byReal), len(r.byVirtual), len(d.place))
		}
	})
}

func TestIdentityMappedAddresses(t *testing.T) {
	var r remoteMap
	for in, same := range map[string]bool{
		"[fd12:3456:789a::1]:1": true, "[fd12:3456:789a::1]:2": false, "192.0.2.1:1": false, "[::ffff:192.0.2.1]:1": false,
		"[fe80::1%eth0]:1": false,
	} {
		a := netip.MustParseAddrPort(in)
		at, ok := r.toVirtual(a)
		back, known := r.toReal(at, true)
		if !ok || !known || back != a || at == a != same || at.Port() != remotePort || !at.Addr().Is6() {
			t.Errorf("wrong mapping: %s maps to %s (ok %v), which maps back to %s (ok %v)", in, at, ok, back, known)
		}
	}
	for _, none := range []string{"[100::1]:1", "[100::1]:7"} {
		if at, ok := r.toVirtual(netip.MustParseAddrPort(none)); ok {
			t.Errorf("%s is at %s", none, at)
		}
	}
	if at, ok := r.toVirtual(netip.AddrPort{}); ok {
		t.Errorf("the zero address was mapped to %s", at)
	}
}
