package vmhost

import (
	"errors"
	"sync"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/launch"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
)

// accelChoice is the result of the last test of KVM. A failure is not final: after a boot the device may appear
// late, and a busy host may answer slowly.
type accelChoice struct {
	try func() error

	trying  sync.Mutex // protects retryAt. Launches wait for a test, and readers do not
	retryAt time.Time

	mu            sync.Mutex
	name, warning string
}

func (a *accelChoice) current() (name, warning string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.name, a.warning
}

// chooseAccel tests KVM, unless the choice is settled. Failing tests take at most a tenth of the time.
func (q *qemuHypervisor) chooseAccel() error {
	a := &q.accel
	a.trying.Lock()
	defer a.trying.Unlock()
	began := time.Now()
	if name, warning := a.current(); name != "" && warning == "" || began.Before(a.retryAt) {
		return nil
	}
	name, warning, err := launch.DetectAccel(q.cfg.Accel, q.testKVM)
	if err != nil {
		return err
	}
	a.retryAt = began.Add(10 * time.Since(began))
	a.mu.Lock()
	defer a.mu.Unlock()
	a.name, a.warning = name, warning
	return nil
}

// testKVM does not hold a slow answer against a KVM that has booted guests, or that the operator demands.
func (q *qemuHypervisor) testKVM() error {
	err := q.accel.try()
	if errors.Is(err, launch.ErrKVMSilent) && (q.cfg.Accel == "kvm" || rundir.HasKVMBooted(q.cfg.Dir, q.log)) {
		return nil
	}
	return err
}

func (q *qemuHypervisor) accelerator() (name, warning string) {
	if name, warning = q.accel.current(); name == "kvm" && q.mayEmulate() && rundir.HasKVMHung(q.cfg.Dir, q.log) {
		return "tcg", "slow: TCG (" + launch.KVMDevice + " runs a test VM, but hung a guest's kernel)"
	}
	return name, warning
}
