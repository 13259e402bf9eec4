package gate

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// cutPower puts QEMU's q35 machine into the state "soft off". OVMF has mapped the register to this port.
func cutPower() error {
	const pm1Control, sleepEnable = 0x604, 0x2000
	runtime.LockOSThread() // the permission belongs to a thread
	defer runtime.UnlockOSThread()
	if err := unix.Ioperm(pm1Control, 2, 1); err != nil {
		return err
	}
	writePort(pm1Control, sleepEnable)
	return nil
}

func writePort(port, value uint16)
