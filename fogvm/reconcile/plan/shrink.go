package plan

import (
	"fmt"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place"
)

// keptSize says that a VM's disk is larger than its owner wants it by now; empty when it
// is not. Only the guest could make it smaller, and would risk what is on it.
func keptSize(s *crdt.Spec, vm VMStatus) string {
	want := place.Need(*s).Disk
	if name, _ := s.DiskName(); name == "" || vm.Size.Disk <= want {
		return ""
	}
	if hasVolumes(s) {
		return fmt.Sprintf("its disk and volumes stay at %s together: they cannot become smaller (%s)", gibibytes(vm.Size.Disk), gibibytes(want))
	}
	use := ""
	if vm.DiskUsed > 0 {
		use = ", " + gibibytes(vm.DiskUsed) + " of it in use"
	}
	return fmt.Sprintf("its disk stays at %s%s: a disk cannot become smaller (%s)", gibibytes(vm.Size.Disk), use, gibibytes(want))
}

// shrinksOnly says whether a smaller disk is all that a VM's owner has changed since it
// was started: it need not boot again for what it does not get.
func shrinksOnly(s *crdt.Spec, vm VMStatus) bool {
	as := *s
	as.DiskBytes = vm.Size.Disk
	return RestartToken(&as) == vm.Restart
}

func gibibytes(n uint64) string {
	return strings.TrimSuffix(fmt.Sprintf("%.1f", float64(n)/(1<<30)), ".0") + " GiB"
}
