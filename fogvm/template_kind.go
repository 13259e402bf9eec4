package fogvm

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"os"
	"os/exec"

	"github.com/formthefog/formation/fogvm/guest"
)

// Template says what a machine started from. It is empty for a machine that booted.
type Template string

// The two sorts of templates.
const (
	BaseTemplate Template = "base" // the kernel and the agent have started
	PackTemplate Template = "pack" // the pack's layers are mounted too, and its files read
)

// recipe is all that a template is made from.
type recipe struct {
	// kind is equal for two recipes exactly when one template serves both.
	kind  string
	of    Template
	accel string
	vm    VM             // without writable disks, settings and secrets
	load  *guest.Preload // nil for a template of the base
}

// recipes lists the templates that a VM can start from, the fastest first.
func (q *qemuHypervisor) recipes(vm VM, accel string) ([]recipe, error) {
	if q.cfg.Templates == "off" || q.cfg.Templates != "on" && accel != "tcg" {
		return nil, nil
	}
	qemu, err := exec.LookPath(q.cfg.QEMU)
	if err != nil {
		return nil, err
	}
	base := recipe{of: BaseTemplate, accel: accel,
		vm: VM{ID: "template", VCPU: vm.VCPU, MemoryBytes: vm.MemoryBytes, Kernel: vm.Kernel, Initrd: vm.Initrd}}
	// Guests of one template share pages and their kernel's addresses, so owners share none.
	base.kind, err = kindOf([]string{qemu, q.cfg.GuestBinary, vm.Kernel, vm.Initrd}, accel, vm.VCPU, vm.MemoryBytes, vm.OwnerKey)
	if err != nil {
		return nil, err
	}
	pack := base
	load := guest.PreloadFor(vm.Guest, vm.MemoryBytes)
	pack.of, pack.vm.Lowers, pack.vm.Pack, pack.load = PackTemplate, vm.Lowers, vm.Pack, &load
	pack.vm.VolumeBytes = min(vm.VolumeBytes, MinDisk) // it has a placeholder for them, or none
	pack.vm.Toolbox = vm.Toolbox
	if pack.kind, err = kindOf(vm.Lowers, base.kind, load, pack.vm.VolumeBytes, vm.Toolbox); err != nil {
		return nil, err
	}
	return []recipe{pack, base}, nil
}

// kindOf is a name that changes with each of the files and values.
func kindOf(files []string, values ...any) (string, error) {
	for _, path := range files {
		info, err := os.Stat(path)
		if err != nil {
			return "", err
		}
		values = append(values, path, info.Size(), info.ModTime().UnixNano())
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%#v", values))
	return hex.EncodeToString(sum[:]), nil
}
