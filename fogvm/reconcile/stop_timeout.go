package reconcile

import (
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/internal/protocol/guestwire"
	"github.com/formthefog/formation/store/run"
)

// keepStopTimeout is how long a guest without a STOPTIMEOUT may take to shut down under the contract
// "keep"; a database may have much to save.
const keepStopTimeout = 2 * time.Minute

// setStopTimeout gives a VM the time that its programs may take to stop, and a minute for the rest
// of the shutdown. The contracts other than "keep" promise when a replica has stopped
// (docs/explanation/partitions.md), so there the node's short default applies, whatever the pack asks for.
func setStopTimeout(vm *fogvm.VM, partition string) {
	own := time.Duration(vm.Guest.StopTimeout) * time.Second
	switch {
	case partition != "" && partition != crdt.PartitionKeep:
		vm.Guest.StopTimeout = min(vm.Guest.StopTimeout, run.MaxVotedStopTimeout)
	case own == 0:
		vm.StopTimeout = keepStopTimeout
	case vm.Guest.Init == guestwire.InitSystemd && len(vm.Guest.Entrypoint) > 0:
		vm.StopTimeout = 2*own + time.Minute // the services stop after the entrypoint
	default:
		vm.StopTimeout = own + time.Minute
	}
}
