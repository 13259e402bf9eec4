// Package tsc measures the frequency of the processor's time stamp counter.
//
// An emulated guest reads its host's counter, and its kernel measures the frequency during the
// boot. On a busy host that result can be wrong by any factor: the guest's clock then races,
// or the boot hangs. So the host measures, and tells the guest.
package tsc

import "time"

// KHz is the counter's frequency; 0 where the processor has none. It takes some 20 ms.
func KHz() uint64 {
	first, begin := sample()
	time.Sleep(20 * time.Millisecond)
	last, end := sample()
	if last <= first {
		return 0
	}
	return uint64(float64(last-first) / end.Sub(begin).Seconds() / 1000)
}

// sample reads the counter and the clock at one moment. The process may be interrupted
// between the two, so the quickest of many tries counts.
func sample() (ticks uint64, at time.Time) {
	quickest := ^uint64(0)
	for range 100 {
		before, now, after := read(), time.Now(), read()
		if took := after - before; took < quickest {
			quickest, ticks, at = took, before+took/2, now
		}
	}
	return ticks, at
}
