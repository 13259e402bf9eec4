package launch

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire/vmlog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/memfile"
)

// KVMDevice is the path by which QEMU opens KVM.
const KVMDevice = "/dev/kvm"

// ErrKVMSilent means that the test VM did not end in time. The host may only be busy.
var ErrKVMSilent = errors.New("no answer")

var errKVMDenied = errors.New("QEMU's user may not open it")

// DetectAccel resolves "auto" (or ""), "kvm" or "tcg". It calls try to test KVM. The warning, if
// any, is for the operator.
func DetectAccel(want string, try func() error) (accel, warning string, err error) {
	switch want {
	case "tcg":
		return "tcg", "", nil
	case "", "auto", "kvm":
	default:
		return "", "", fmt.Errorf("accel %q: want auto, kvm or tcg", want)
	}
	err = try()
	switch {
	case err == nil:
		return "kvm", "", nil
	case want == "kvm":
		return "", "", fmt.Errorf("cannot use --accel kvm: %w", err)
	case errors.Is(err, fs.ErrNotExist):
		return "tcg", "slow: TCG (no " + KVMDevice + " on this machine)", nil
	case errors.Is(err, fs.ErrPermission):
		return "tcg", "slow: TCG (" + KVMDevice + " is not readable; sudo usermod -aG kvm \"$USER\", then log in again)", nil
	case errors.Is(err, errKVMDenied):
		return "tcg", "slow: TCG (" + KVMDevice + " is not open to QEMU's user; sudo chgrp kvm " + KVMDevice + " && sudo chmod 660 " + KVMDevice + ")", nil
	}
	return "tcg", fmt.Sprintf("slow: TCG (%v)", err), nil
}

// kvmProbeTimeout limits the test VM. With a working KVM it runs for 0.1 s.
const kvmProbeTimeout = 10 * time.Second

// TryKVM runs a tiny VM on KVM, with the CPU model and the user that real VMs get. Opening the
// device is not enough: nested KVM may lack features, or the device may be for root only.
// Such a node would claim replicas, and never run one.
func TryKVM(qemu string, uid, gid uint32) error {
	f, err := os.OpenFile(KVMDevice, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	if err := f.Close(); err != nil {
		return err
	}
	binary, err := exec.LookPath(qemu)
	if err != nil {
		return nil // launching a VM reports the missing QEMU
	}
	rom, err := memfile.New("probe", 0)
	if err != nil {
		return err
	}
	defer rom.Close()
	board := boardOf(qemu)
	if _, err := rom.Write(board.probeROM()); err != nil {
		return fmt.Errorf("probe: %w", err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), kvmProbeTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, binary, board.probeArgv("kvm", "/proc/self/fd/3")...)
	cmd.Dir, cmd.ExtraFiles = "/", []*os.File{rom}
	cmd.SysProcAttr = qemuUser(uid, gid, "kvm")
	out, err := cmd.CombinedOutput()
	switch {
	case cmd.ProcessState != nil && cmd.ProcessState.ExitCode() == board.probeDone:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("%s cannot run a VM: %w in %v", KVMDevice, ErrKVMSilent, kvmProbeTimeout)
	case strings.Contains(string(out), "Permission denied"):
		return errKVMDenied
	}
	return fmt.Errorf("%s cannot run a VM: %s", KVMDevice, vmlog.LastLine(strings.TrimSpace(string(out)), fmt.Sprint(err)))
}

// qemuUser returns the attributes that run QEMU as uid and gid; uid 0 keeps our credentials.
func qemuUser(uid, gid uint32, accel string) *syscall.SysProcAttr {
	attr := &syscall.SysProcAttr{}
	if uid != 0 {
		attr.Credential = &syscall.Credential{Uid: uid, Gid: gid, Groups: kvmGroups(accel)}
	}
	return attr
}

// kvmGroups returns the group that owns the KVM device, which QEMU opens by path. It never returns
// root's group, which would grant much more.
func kvmGroups(accel string) []uint32 {
	if accel != "kvm" {
		return nil
	}
	var st unix.Stat_t
	if err := unix.Stat(KVMDevice, &st); err != nil || st.Gid == 0 {
		return nil
	}
	return []uint32{st.Gid}
}
