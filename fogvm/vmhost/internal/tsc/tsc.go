// Package tsc measures the frequency of the processor's time stamp counter.
//
// An emulated guest reads its host's counter, and its kernel calibrates the frequency during boot.
// On a busy host the result can be wrong by any factor: the guest's clock then races, or the boot
// hangs. The host therefore measures the frequency and passes it to the guest. On arm64, it only has
// to be equal at both ends of a live move.
package tsc

import "time"

// KHz returns the counter's frequency, or 0 if the processor has none. It takes about 20 ms.
func KHz() uint64 {
	first, begin := sampleCounter()
	time.Sleep(20 * time.Millisecond)
	last, end := sampleCounter()
	if last <= first {
		return 0
	}
	return uint64(float64(last-first) / end.Sub(begin).Seconds() / 1000)
}

// sampleCounter reads the counter and the clock together. The process may be interrupted between
// the two, so it keeps the fastest of many attempts.
func sampleCounter() (ticks uint64, at time.Time) {
	quickest := ^uint64(0)
	for range 100 {
		before, now, after := read(), time.Now(), read()
		if took := after - before; took < quickest {
			quickest, ticks, at = took, before+took/2, now
		}
	}
	return ticks, at
}
