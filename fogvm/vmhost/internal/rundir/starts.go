package rundir

import (
	"fmt"

	"github.com/formthefog/formation/fogvm/guestwire/vmlog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/meter"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

func NewMeter(vm vmspec.VM, source string) *meter.Meter {
	return meter.New(meter.Reading{
		Source: source, VM: vm.ID, Owner: vm.OwnerKey, Name: vm.Guest.Hostname, Pack: vm.Pack, VCPU: vm.VCPU, MemoryBytes: vm.MemoryBytes,
	})
}

func LogStartOf(vm vmspec.VM) vmlog.Start {
	return vmlog.StartOf(vm.Pack, fmt.Sprint(disks.StartID(vm.Incarnation, vm.Restart), vm.Settings))
}
