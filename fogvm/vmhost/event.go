package vmhost

import (
	"cmp"
	"time"

	"github.com/formthefog/formation/internal/codes"
)

// Event describes something that happened to a VM on this host.
type Event struct {
	ID   string // of the VM
	Kind EventKind
	// Reason is a text for users. It is empty for Began, Rebooted and a requested stop. For
	// OnBridge it is the address, such as 192.168.1.20/24. For DiskRestored it is the RFC 3339 time at
	// which the disk was set aside.
	Reason string
	// Cause is set for Ended.
	Cause Cause
	// Retry is the delay before the VM is started again, if it is still desired; zero: no retry.
	Retry time.Duration
}

// EventKind is the kind of an Event.
type EventKind string

// Kinds of events.
const (
	Started    EventKind = "began"       // it was started
	Ended      EventKind = "ended"       // it ran, and ended
	NotStarted EventKind = "not-started" // it could not be started

	Rebooted   EventKind = "rebooted"    // the guest rebooted itself
	NewSecrets EventKind = "new-secrets" // the running guest received changed secrets

	ProgramKilled EventKind = "program-killed" // a program did not stop in time
	ShimReplaced  EventKind = "shim-replaced"  // it has shut down and starts again, because its shim was from before version bac285a6

	DiskRestored    EventKind = "disk-back"        // it uses a disk that was set aside here
	VolumesRestored EventKind = "volumes-restored" // its volumes got the data of VM.Restore

	OnBridge    EventKind = "on-bridge"     // the operator's network gave its guest an address
	NotOnBridge EventKind = "not-on-bridge" // the network gave no address, or withdrew it

	PortBlocked EventKind = "port-blocked" // a stranger's guest tried to reach a closed port; Reason is the address

	Woke        EventKind = "woke"         // Reason is Status.WokenBy
	SleepFailed EventKind = "sleep-failed" // it stays awake, or has lost its saved memory

	EgressRefused  EventKind = "egress-refused"   // Reason lists what its fence has refused
	LimitReached   EventKind = "limit-reached"    // its guest has too many connections; Reason names the limit
	BorrowsTooMuch EventKind = "borrows-too-much" // it has become Shortage.Sheds
)

// Cause classifies why a VM ended.
type Cause string

// Causes of an end.
const (
	CauseAsked    Cause = "asked"    // its replica was stopped, changed, or left this node
	CauseSignal   Cause = "signal"   // something killed QEMU
	CauseQEMU     Cause = "qemu"     // QEMU exited, or could not run
	CausePanic    Cause = "panic"    // the guest's kernel panicked
	CausePowerOff Cause = "poweroff" // the guest powered itself off, or reset
	CauseBoot     Cause = "boot"     // the guest did not come up
	CauseOther    Cause = "other"
)

// Causes lists every Cause.
var Causes = []Cause{CauseAsked, CauseSignal, CauseQEMU, CausePanic, CausePowerOff, CauseBoot, CauseOther}

// causeOf classifies the code with which a VM ended.
func causeOf(code codes.Code) Cause {
	return cmp.Or(map[codes.Code]Cause{
		codes.VMKilled: CauseSignal, codes.QEMUEnded: CauseQEMU, codes.KernelPanic: CausePanic,
		codes.PoweredOff: CausePowerOff, codes.BootFailed: CauseBoot,
	}[code], CauseOther)
}

func (m *Manager) emitEvent(e Event) {
	if m.cfg.OnEvent != nil {
		m.cfg.OnEvent(e)
	}
}
