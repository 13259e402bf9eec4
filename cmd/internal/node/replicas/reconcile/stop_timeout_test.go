package reconcile

import (
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

func TestOnlyKeepAllowsALongStop(t *testing.T) {
	for _, c := range []struct {
		partition, init string
		asked, granted  int
		vm              time.Duration
	}{
		{"", "", 0, 0, 2 * time.Minute},
		{"keep", "", 300, 300, 6 * time.Minute},
		{"keep", guestwire.InitSystemd, 300, 300, 11 * time.Minute},
		{"stop-minority", "", 300, 10, 0},
		{"fence", "", 3, 3, 0},
	} {
		vm := vmspec.VM{Guest: guestwire.Config{Init: c.init, Entrypoint: []string{"app"}}}
		vm.Guest.StopTimeout = c.asked
		setStopTimeout(&vm, c.partition)
		if vm.Guest.StopTimeout != c.granted || vm.StopTimeout != c.vm {
			t.Errorf("%+v: the program gets %d s, and the VM %s", c, vm.Guest.StopTimeout, vm.StopTimeout)
		}
	}
}
