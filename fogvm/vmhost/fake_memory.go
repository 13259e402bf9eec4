package vmhost

import (
	"cmp"

	"github.com/formthefog/formation/fogvm/vmhost/internal/pressure"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// SetMemoryUse gives the host so many bytes, and lets each VM occupy some. Until then, the host has plenty.
func (f *Fake) SetMemoryUse(host, eachVM uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.hostMemory, f.usedByEach = host, eachVM
}

func (f *Fake) measureMemory() (pressure.Host, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	total := int64(cmp.Or(f.hostMemory, 1<<40))
	return pressure.Host{Total: total, Available: max(total-int64(len(f.vms))*int64(f.usedByEach), 0)}, nil
}

func (f *Fake) measureResident(vmspec.Status) (uint64, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.usedByEach, nil
}
