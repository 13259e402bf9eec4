package vmspec

import (
	"testing"

	"github.com/formthefog/formation/fogvm/copies/livemove"
)

func TestOnlyEqualMachinesFit(t *testing.T) {
	source := Machine{QEMU: "7.2", Processor: "p", CounterKHz: 3_000_000}
	for target, fits := range map[Machine]bool{
		{QEMU: "7.2", Processor: "p", CounterKHz: 3_000_500}:  true,
		{QEMU: "7.2", Processor: "p", CounterKHz: 2_900_000}:  false,
		{QEMU: "7.2", Processor: "q", CounterKHz: 3_000_000}:  false,
		{QEMU: "10.0", Processor: "p", CounterKHz: 3_000_000}: false,
	} {
		if err := source.CheckFits(target); (err == nil) != fits || !fits && livemove.KindOf(err) != livemove.Impossible {
			t.Errorf("%+v: %v", target, err)
		}
	}
}
