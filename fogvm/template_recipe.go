package fogvm

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"os"
	"os/exec"

	"github.com/formthefog/formation/internal/protocol/guestwire"
)

// Template is the kind of template that a VM started from. It is empty for a VM that booted.
type Template string

// The two kinds of templates.
const (
	BaseTemplate Template = "base" // the kernel and the agent have started
	PackTemplate Template = "pack" // the pack's layers are mounted too, and its files read
)

type templateRecipe struct {
	// key is equal for two recipes exactly when one template serves both.
	key   string
	of    Template
	accel string
	vm    VM                 // without writable disks, settings and secrets
	load  *guestwire.Preload // nil for a template of the base
}

// templateRecipes lists the templates that a VM can start from, fastest first.
func (q *qemuHypervisor) templateRecipes(vm VM, accel string) ([]templateRecipe, error) {
	if vm.Confidential != nil || q.cfg.Templates == "off" || q.cfg.Templates != "on" && accel != "tcg" {
		return nil, nil
	}
	qemu, err := exec.LookPath(q.cfg.QEMU)
	if err != nil {
		return nil, err
	}
	base := templateRecipe{of: BaseTemplate, accel: accel,
		vm: VM{ID: "template", VCPU: vm.VCPU, MemoryBytes: vm.MemoryBytes, Kernel: vm.Kernel, Initrd: vm.Initrd}}
	// Guests of one template share pages and kernel addresses, so owners never share a template.
	base.key, err = recipeKey([]string{qemu, q.cfg.GuestBinary, vm.Kernel, vm.Initrd}, accel, vm.VCPU, vm.MemoryBytes, vm.OwnerKey)
	if err != nil {
		return nil, err
	}
	pack := base
	load := guestwire.PreloadFor(vm.Guest, vm.MemoryBytes)
	pack.of, pack.vm.Lowers, pack.vm.Pack, pack.load = PackTemplate, vm.Lowers, vm.Pack, &load
	pack.vm.VolumeBytes = min(vm.VolumeBytes, MinDisk) // only the presence of a placeholder disk matters
	pack.vm.Toolbox = vm.Toolbox
	if pack.key, err = recipeKey(vm.Lowers, base.key, load, pack.vm.VolumeBytes, vm.Toolbox); err != nil {
		return nil, err
	}
	return []templateRecipe{pack, base}, nil
}

func recipeKey(files []string, values ...any) (string, error) {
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
