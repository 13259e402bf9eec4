package keeper

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/formthefog/formation/fogvm/vmhost/internal/cgroup"
	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/launch"
	"github.com/formthefog/formation/fogvm/vmhost/internal/movewire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/pressure"
	"github.com/formthefog/formation/fogvm/vmhost/internal/sleep"
	"github.com/formthefog/formation/fogvm/vmhost/internal/templates"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/wakeup"
)

// keptVM is a keeper's state of QEMU. A disk that hangs must not delay a signal, so this state has a lock
// of its own.
type keptVM struct {
	mu       sync.Mutex
	from     *templates.Template // the template to resume; nil: boot
	group    *cgroup.Group
	fellBack bool // KVM hung the guest, which is now emulated
	launched bool // at least once
	isClosed bool
	bridge   *guestnet.OpenCard // of the running QEMU; nil: none

	last atomic.Pointer[qemuRun] // nil before the first launch
	room sleep.Room
}

type qemuRun struct {
	launch.Child
	ended chan struct{} // closed when exit is set, and the bridge is clean
	exit  error
}

// makeCgroup creates the VM's cgroup, or renews its limits.
func (k *keeper) makeCgroup() {
	vm := k.spec.VM
	if k.vm.from != nil {
		vm.MemoryBytes *= 2 // it is also charged for the template's holes that it fills
	}
	var err error
	if k.vm.group, err = cgroup.New(cgroup.Root, cgroup.NameOf(k.spec, k.dir), vm); err != nil {
		k.log.Warn("cannot set all cgroup limits of the VM", "err", err)
	}
}

// accelerator needs k.vm.mu.
func (k *keeper) accelerator() string {
	if k.vm.fellBack {
		return "tcg"
	}
	return k.spec.Accel
}

// launchVM gives the sockets of a launch.Child. For a guest on the bridge, that of its DHCP packets follows.
func (k *keeper) launchVM(r keeperwire.Request) (reply keeperwire.Reply, files []*os.File, err error) {
	v := &k.vm
	v.mu.Lock()
	defer v.mu.Unlock()
	lacksTemplate := r.FromTemplate && v.from == nil
	isInvalidWake := r.Wakes != nil && (r.FromTemplate || !movewire.MachinePattern.MatchString(r.Wakes.Type))
	if v.isClosed || k.qemuPID() != 0 || lacksTemplate || isInvalidWake {
		return reply, nil, errRefused(r)
	}
	if !r.FromTemplate && v.from != nil {
		if err := v.from.Close(); err != nil {
			k.log.Warn("cannot close the template", "err", err)
		}
		v.from = nil
		k.makeCgroup()
	}
	dhcp, err := k.openBridge()
	if err != nil {
		reply.BridgeProblem = err.Error()
	}
	spec := k.spec
	spec.Accel = k.accelerator()
	if r.Wakes != nil {
		spec.Arrival = &vmspec.Arrival{Machine: *r.Wakes}
	} else if v.launched {
		spec.Arrival = nil
	}
	child, err := launch.QEMU(k.ownDir(), spec, v.bridge, v.from, k.spec.HasLog())
	if err != nil {
		dhcp.Close() // it may be nil
		k.closeBridge()
		return reply, nil, err
	}
	if err := v.group.AddProcess(child.PID); err != nil {
		k.log.Warn("VM runs outside its cgroup", "err", err)
	}
	if spec.VM.BorrowedBytes > 0 || spec.VM.Sleep.IsOn() { // if formd is down or too slow, the kernel still spares the VMs with a stated size
		if err := os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", child.PID), []byte("1000"), 0); err != nil {
			k.log.Warn("cannot mark the VM as the first to end in a shortage of memory", "err", err)
		}
	}
	run := &qemuRun{Child: child, ended: make(chan struct{})}
	v.launched, reply.PID, files = true, child.PID, child.Sockets
	v.last.Store(run)
	go func() {
		run.exit = <-child.Exited
		v.mu.Lock()
		defer v.mu.Unlock()
		k.closeBridge()
		close(run.ended)
	}()
	if dhcp != nil {
		files = append(files, dhcp)
	}
	return reply, files, nil
}

// takeRoom lets no shim claim more than its VM can use.
func (k *keeper) takeRoom(bytes uint64) (bool, error) {
	host, err := cgroup.ReadPressure()
	if err != nil {
		return false, err
	}
	return k.vm.room.Take(filepath.Dir(k.dir), int64(min(bytes, k.spec.VM.MemoryBytes+pressure.VMCost)), host.Spare())
}

// qemuPID returns 0 while no QEMU runs.
func (k *keeper) qemuPID() int {
	run := k.vm.last.Load()
	if run == nil || wakeup.IsClosed(run.ended) {
		return 0
	}
	return run.PID
}

func (k *keeper) awaitVM(r keeperwire.Request) error {
	run := k.vm.last.Load()
	if run == nil {
		return errRefused(r)
	}
	<-run.ended
	return run.exit
}

func (k *keeper) signalVM(kill bool) error {
	run := k.vm.last.Load()
	if run == nil {
		return nil
	}
	if kill {
		return run.Signal(syscall.SIGKILL)
	}
	return run.Signal(syscall.SIGINT)
}

// endVM kills a QEMU that has outlived the shim, and removes the cgroup.
func (k *keeper) endVM() error {
	k.vm.mu.Lock()
	k.vm.isClosed = true
	group := cmp.Or(k.vm.group, new(cgroup.Group))
	k.vm.mu.Unlock()
	if err := k.signalVM(true); err != nil {
		return err
	}
	if run := k.vm.last.Load(); run != nil {
		<-run.ended
	}
	if err := group.Remove(); err != nil {
		k.log.Warn("cannot remove the cgroup", "err", err)
	}
	return nil
}

// openBridge creates the guest's card, if it has one, and returns the socket of its DHCP packets. It
// needs k.vm.mu.
func (k *keeper) openBridge() (*os.File, error) {
	if k.spec.Bridge == nil {
		return nil, nil
	}
	card, err := k.spec.Bridge.Open(k.spec.VM.Guest.Expose, k.spec.Egress)
	if err != nil {
		return nil, err
	}
	dhcp, err := card.CaptureDHCP()
	if err != nil {
		return nil, errors.Join(err, card.Close())
	}
	k.vm.bridge = card
	return dhcp, nil
}

// closeBridge needs k.vm.mu.
func (k *keeper) closeBridge() {
	if k.vm.bridge == nil {
		return
	}
	if err := k.vm.bridge.Close(); err != nil {
		k.log.Warn("cannot remove the guest's card from the bridge", "err", err)
	}
	k.vm.bridge = nil
}

func (k *keeper) allowAddress(address netip.Addr) error {
	k.vm.mu.Lock()
	defer k.vm.mu.Unlock()
	if k.vm.bridge == nil {
		return nil // the card has disappeared with QEMU
	}
	return k.vm.bridge.AllowAddress(address)
}
