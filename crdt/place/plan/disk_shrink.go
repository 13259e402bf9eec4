package plan

import (
	"fmt"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place"
)

// shrinkRefusal returns a reason if the spec asks for a smaller disk than the VM has, and ""
// otherwise. Only the guest could shrink the disk, and that would risk its data.
func shrinkRefusal(s *crdt.Spec, vm VMStatus) string {
	want := place.Need(*s).Disk
	if name, _ := s.DiskName(); name == "" || vm.Size.Disk <= want {
		return ""
	}
	if hasVolumes(s) {
		return fmt.Sprintf("its disk and volumes stay at %s together: they cannot become smaller (%s)", formatGiB(vm.Size.Disk), formatGiB(want))
	}
	use := ""
	if vm.DiskUsed > 0 {
		use = ", " + formatGiB(vm.DiskUsed) + " of it in use"
	}
	return fmt.Sprintf("its disk stays at %s%s: a disk cannot become smaller (%s)", formatGiB(vm.Size.Disk), use, formatGiB(want))
}

// onlyDiskShrank reports whether a smaller disk is the only change since the VM started. The VM
// need not reboot for a change that it does not get.
func onlyDiskShrank(s *crdt.Spec, vm VMStatus) bool {
	as := *s
	as.DiskBytes = vm.Size.Disk
	return RestartToken(&as) == vm.Restart
}

func formatGiB(n uint64) string {
	return strings.TrimSuffix(fmt.Sprintf("%.1f", float64(n)/(1<<30)), ".0") + " GiB"
}
