package vmspec

import (
	"github.com/formthefog/formation/fogvm/internal/logged"
	"github.com/formthefog/formation/internal/replication/livemove"
)

// Machine is what must be equal at both ends of a live move, besides the VM's definition.
type Machine struct {
	Type       string       `json:"type"`                // QEMU's, with its version
	QEMU       string       `json:"qemu"`                // major and minor version
	NamedRAM   bool         `json:"named_ram,omitempty"` // the memory has an ID, as after a start from a template
	Accel      string       `json:"accel"`
	Processor  string       `json:"processor"` // a hash of the model and features that the guest sees
	CounterKHz uint64       `json:"counter_khz,omitempty"`
	Disks      logged.Sizes `json:"disks"`
}

// CheckFits returns why a guest of m cannot go on in other.
func (m Machine) CheckFits(other Machine) error {
	const tolerance = 1000 // the guest's clock may be wrong by one part in so many
	switch low, high := min(m.CounterKHz, other.CounterKHz), max(m.CounterKHz, other.CounterKHz); {
	case m.QEMU != other.QEMU:
		return livemove.Impossible.Because("the two nodes have different versions of QEMU")
	case m.Processor != other.Processor:
		return livemove.Impossible.Because("the two nodes give their guests different processors")
	case high-low > high/tolerance:
		return livemove.Impossible.Because("the processors of the two nodes count time at different rates")
	}
	return nil
}
