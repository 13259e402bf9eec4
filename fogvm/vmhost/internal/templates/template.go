// Package templates keeps the saved VMs from which others start, within a share of the host's memory. The
// caller makes them. A template may be missing at any time, but an open one stays valid.
package templates

import (
	"errors"
	"os"
	"syscall"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/memfile"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// A Template is a VM that has booted as far as it can without a writable disk. It consists of two
// sealed in-memory files: the VM's memory and its device state. A guest that escapes from QEMU
// therefore cannot alter the start of later VMs. VMs share the pages that they do not write to.
//
// The memory file is sparse. When a VM first touches a hole, Linux fills it with zeros and charges
// that VM's cgroup. A template can therefore grow to the VM's full memory size.
type Template struct {
	ID              string
	Of              vmspec.Template
	Memory, Devices *os.File
}

// Duplicate returns a second handle on the template, which stays valid after t is closed.
func (t *Template) Duplicate() (*Template, error) {
	memory, err := t.OpenMemory()
	if err != nil {
		return nil, err
	}
	devices, err := memfile.Reopen(t.Devices, os.O_RDONLY)
	if err != nil {
		return nil, errors.Join(err, memory.Close())
	}
	return &Template{ID: t.ID, Of: t.Of, Memory: memory, Devices: devices}, nil
}

// OpenMemory reopens the memory file, because each QEMU needs its own descriptor.
func (t *Template) OpenMemory() (*os.File, error) { return memfile.Reopen(t.Memory, os.O_RDWR) }

// allocatedBytes returns the size of the memory without its holes, or 0 if that is unknown.
func (t *Template) allocatedBytes() int64 {
	info, err := t.Memory.Stat()
	if err != nil {
		return 0
	}
	return info.Sys().(*syscall.Stat_t).Blocks * 512
}

// Close closes this handle.
func (t *Template) Close() error { return errors.Join(t.Memory.Close(), t.Devices.Close()) }

// Inherit returns the template whose files this process has got as descriptors.
func Inherit(of vmspec.Template, memory, devices int) *Template {
	return &Template{Of: of, Memory: os.NewFile(uintptr(memory), "memory"), Devices: os.NewFile(uintptr(devices), "devices")}
}

func (r Recipe) logAttrs() []any {
	out := []any{"of", r.Of, "vcpu", r.VM.VCPU, "memory", r.VM.MemoryBytes}
	if r.VM.Pack != "" {
		out = append(out, "pack", r.VM.Pack)
	}
	return out
}

// Recipe says how a template is made.
type Recipe struct {
	// Key is equal for two recipes exactly when one template serves both.
	Key   string
	Of    vmspec.Template
	Accel string
	VM    vmspec.VM          // without writable disks, settings and secrets
	Load  *guestwire.Preload // nil for a template of the base
}
