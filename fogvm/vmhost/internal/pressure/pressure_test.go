package pressure

import (
	"maps"
	"testing"
	"time"
)

const mib = 1 << 20

func host(available int64) Host { return Host{Total: 2048 * mib, Available: available * mib} }

func borrower(id string, uses int64) Guest {
	return Guest{ID: id, Reserved: 256 * mib, Borrowed: 768 * mib, Resident: uses*mib + VMCost}
}

func stated(uses int64) Guest {
	return Guest{ID: "stated", Reserved: 512 * mib, Resident: uses*mib + VMCost}
}

func TestHeadroom(t *testing.T) {
	for name, c := range map[string]struct {
		available int64
		guests    []Guest
		want      map[string]int64
	}{
		"room for all needs no limit":       {1100, []Guest{borrower("a", 256), stated(512)}, nil},
		"borrowers share what is spare":     {456, []Guest{borrower("a", 256), borrower("b", 400)}, map[string]int64{"a": 100 * mib, "b": 100 * mib}},
		"an unused reservation is not lent": {456, []Guest{borrower("a", 600), stated(212)}, map[string]int64{"a": -100 * mib}},
		"a borrower keeps its reservation":  {300, []Guest{borrower("a", 200), stated(100)}, map[string]int64{"a": 56 * mib}},
		"on a poor host all drop cache":     {156, []Guest{borrower("a", 600), stated(512)}, map[string]int64{"a": -100 * mib, "stated": -100 * mib}},
	} {
		if got := new(Judge).Decide(0, host(c.available), c.guests).Headroom; !maps.Equal(got, c.want) {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

func TestWhoIsStopped(t *testing.T) {
	all, stopping := []Guest{stated(900), borrower("a", 300), borrower("b", 700)}, borrower("c", 400)
	stopping.Stops = true
	for name, c := range map[string]struct {
		host   Host
		guests []Guest
		want   string
		kill   bool
	}{
		"nobody while some memory is left":   {host(130), all, "", false},
		"nobody while there is swap":         {Host{Total: 2048 * mib, Available: 10 * mib, FreeSwap: 500 * mib}, all, "", false},
		"nobody within its reservation":      {host(0), []Guest{stated(900), borrower("a", 256)}, "", false},
		"the one that has borrowed most":     {host(120), all, "b", false},
		"one at a time":                      {host(120), append(all, stopping), "", false},
		"by force if almost nothing is left": {host(60), append(all, stopping), "b", true},
	} {
		if o := new(Judge).Decide(0, c.host, c.guests); o.Stop.ID != c.want || o.Kill != c.kill {
			t.Errorf("%s: %+v", name, o)
		}
	}
}

func TestShortageBeginsLateAndOutlastsAMove(t *testing.T) {
	copied := borrower("copied", 400)
	copied.CanMove = true
	var j Judge
	for _, step := range []struct {
		second, available int64
		want              Shortage
	}{{100, 500, Shortage{}}, {125, 150, Shortage{}}, {130, 150, Shortage{true, "copied"}}, {245, 900, Shortage{true, "copied"}}, {250, 900, Shortage{}}} {
		if got := j.Decide(time.Duration(step.second)*time.Second, host(step.available), []Guest{borrower("a", 700), copied}).Shortage; got != step.want {
			t.Errorf("%+v: %+v", step, got)
		}
	}
}

func TestHostMeasuresAgainBeforeAGuestCouldFillIt(t *testing.T) {
	if wait := new(Judge).Decide(0, host(640), []Guest{borrower("a", 300)}).Wait; wait != 250*time.Millisecond {
		t.Errorf("with a borrower it waits %v", wait)
	}
	if wait := new(Judge).Decide(0, host(640), []Guest{stated(300)}).Wait; wait != TellEvery {
		t.Errorf("without one it waits %v", wait)
	}
}
