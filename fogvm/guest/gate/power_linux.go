package gate

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// EndVM powers a confidential guest off, or reboots it. It returns only if the kernel refuses.
//
// The kernel cannot power off without ACPI's interpreter, and would only halt. If the chipset does not react
// either, a reset ends the VM.
func EndVM(p guestwire.Power) (err error) {
	unix.Sync()
	if !p.Reboot {
		if err = cutPower(); err == nil {
			time.Sleep(5 * time.Second)
		}
	}
	return errors.Join(err, unix.Reboot(unix.LINUX_REBOOT_CMD_RESTART))
}
