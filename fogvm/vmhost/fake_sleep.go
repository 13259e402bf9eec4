package vmhost

import (
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/sleep"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/wakeup"
)

func (v *fakeVM) setSleep(r sleep.Rule) {
	v.sleep.SetRule(r)
	if r.IsOn() {
		v.sleeps.Do(func() { go v.followSleep() })
	}
}

// followSleep sleeps and wakes like a shim, until the VM ends.
func (v *fakeVM) followSleep() {
	for v.sleep.AwaitRule(v.running) && wakeup.Sleep(v.running, 100*time.Millisecond) {
		v.mu.Lock()
		isUp := v.status.Ready
		v.mu.Unlock()
		if !isUp || !v.sleep.TryClose() {
			continue
		}
		v.updateStatus(func(s *vmspec.Status) { s.Asleep = true })
		v.sleep.AwaitRequest(v.running)
		v.updateStatus(func(s *vmspec.Status) { s.Asleep, s.WokenBy, s.Wakes = false, v.sleep.Open(), s.Wakes+1 })
	}
}
