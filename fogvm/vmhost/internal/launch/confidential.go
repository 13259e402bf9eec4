package launch

import (
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/confidential/verity"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/memfile"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/durable"
)

// DefineConfidential completes the definition of a confidential VM in the run directory dir.
func DefineConfidential(dir string, spec *vmspec.Spec) (err error) {
	vm := spec.VM
	spec.Initramfs, spec.Bridge = vm.Initrd, nil
	if vm.Confidential.Simulated {
		spec.EditsKernel, err = editsKernel(spec.QEMU)
	} else if spec.MayEmulate = false; spec.Accel != "kvm" {
		err = errors.New("SEV-SNP needs KVM, and this node emulates its VMs")
	}
	if err == nil && !vm.IsKeyKeeper() {
		spec.Trees, err = ensureTrees(dir, vm.Lowers)
	}
	return err
}

// editsKernel reports whether QEMU changes the header of a kernel that it loads, as it does before version 10.0
// unless the guest is encrypted. The firmware would refuse such a kernel.
func editsKernel(qemu string) (bool, error) {
	major, err := AskVersion(qemu)
	return major < 10, err
}

const treesPrefix = "trees-"

// ensureTrees returns the name of the file in dir that has the dm-verity trees of the layers. The file serves every
// start with these layers, and goes with the run directory.
func ensureTrees(dir string, lowers []string) (name string, err error) {
	key, err := vmspec.CacheKey(lowers)
	if err != nil {
		return "", err
	}
	name = treesPrefix + key[:32]
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), treesPrefix) && e.Name() != name {
			err = errors.Join(err, os.Remove(filepath.Join(dir, e.Name())))
		}
	}
	if path := filepath.Join(dir, name); err == nil && !durable.CanStat(path) {
		err = writeTrees(path, lowers)
	}
	if err != nil {
		return "", fmt.Errorf("compute the dm-verity trees of the layers: %w", err)
	}
	return name, nil
}

func writeTrees(path string, lowers []string) error {
	f, err := os.OpenFile(path+".new", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	if err = verity.WriteTrees(f, lowers); err == nil {
		err = durable.SyncFile(f)
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), path)
}

// newHashTable returns the table of hashes that the processor would put into the guest's memory.
func newHashTable(c *vmspec.Confidential) (*os.File, error) {
	f, err := memfile.New("hashes", 0)
	if err != nil {
		return nil, err
	}
	if _, err := f.Write(c.Boot.HashTable()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// snpPolicy allows simultaneous multithreading, and neither debugging nor a migration agent. Bit 17 must be set.
const snpPolicy = 0x30000

// confidentialArgv is the part of qemuArgv that loads the firmware, and has the launch measured.
func confidentialArgv(spec vmspec.Spec, fd descriptors) []string {
	c := spec.VM.Confidential
	args := []string{"-bios", fmt.Sprintf("/proc/self/fd/%d", fd.firmware)}
	if c.Simulated {
		args = append(args, "-device", fmt.Sprintf("loader,file=/proc/self/fd/%d,force-raw=on,addr=%#x", fd.hashes, c.Boot.Firmware.Table))
		if spec.EditsKernel { // the firmware prefers this file
			args = append(args, "-fw_cfg", fmt.Sprintf("name=etc/boot/kernel,file=/proc/self/fd/%d", fd.kernel))
		}
	} else {
		hostData := c.Start.Launch.HostData()
		args = append(args,
			"-object", fmt.Sprintf("memory-backend-memfd,id=ram,size=%s,share=on", memorySize(spec)),
			"-object", fmt.Sprintf("sev-snp-guest,id=cc,policy=%#x,cbitpos=%d,reduced-phys-bits=%d,kernel-hashes=on,host-data=%s",
				snpPolicy, c.CBit, c.ReducedBits, base64.StdEncoding.EncodeToString(hostData[:])))
	}
	if fd.trees != 0 {
		args = append(args, driveArgs(guestwire.TreesSerial, fd.trees, len(fd.lowers)+3, true, false, "")...)
	}
	return args
}

// useBounceBuffers makes all virtio devices on a command line work through memory that the guest shares.
func useBounceBuffers(args []string) {
	for i := 1; i < len(args); i++ {
		if args[i-1] == "-device" && strings.HasPrefix(args[i], "virtio-") {
			args[i] += ",disable-legacy=on,iommu_platform=on"
		}
	}
}

const sevDevice = "/dev/sev"

// CheckSEVAccess returns an error unless QEMU may open the security processor. It opens the device by its path, and
// has no other group than that of the KVM device.
func CheckSEVAccess() error {
	var st unix.Stat_t
	err := errors.Join(unix.Stat(sevDevice, &st), unix.Access(sevDevice, unix.R_OK|unix.W_OK))
	groups := kvmGroups("kvm")
	if err == nil && (os.Geteuid() != 0 || st.Mode&0o006 == 0o006 || st.Mode&0o060 == 0o060 && len(groups) > 0 && groups[0] == st.Gid) {
		return nil
	}
	return fmt.Errorf(`QEMU may not open %s; give it to the group of %s, with the udev rule KERNEL=="sev", GROUP="kvm", MODE="0660"`, sevDevice, KVMDevice)
}
