package vmspec

import (
	"testing"

	"github.com/formthefog/formation/fogvm/guestwire"
)

func TestValidate(t *testing.T) {
	good := VM{ID: "a-0", Kernel: "k", Initrd: "i", Lowers: []string{"l"}, VCPU: 1, MemoryBytes: 128 << 20, DiskBytes: 64 << 20}
	if err := good.Validate(); err != nil {
		t.Fatal(err)
	}
	for name, change := range map[string]func(*VM){
		"empty id":          func(v *VM) { v.ID = "" },
		"path in id":        func(v *VM) { v.ID = "../etc" },
		"dot id":            func(v *VM) { v.ID = ".cache" },
		"comma in id":       func(v *VM) { v.ID = "a,readonly=off" },
		"no cpu":            func(v *VM) { v.VCPU = 0 },
		"too many cpus":     func(v *VM) { v.VCPU = 129 },
		"little memory":     func(v *VM) { v.MemoryBytes = 127 << 20 },
		"part of a MiB":     func(v *VM) { v.MemoryBytes++ },
		"no disk":           func(v *VM) { v.DiskBytes = 0 },
		"odd disk":          func(v *VM) { v.DiskBytes += 512 },
		"no rootfs":         func(v *VM) { v.Lowers = nil },
		"too many lowers":   func(v *VM) { v.Lowers = make([]string, guestwire.MaxLowers+1) },
		"no kernel":         func(v *VM) { v.Kernel = "" },
		"another init":      func(v *VM) { v.Guest.Init = "openrc" },
		"too much memory":   func(v *VM) { v.MemoryBytes = MaxMemory + 1<<20 },
		"newline in the id": func(v *VM) { v.ID = "a\nb" },
	} {
		v := good
		change(&v)
		if v.Validate() == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}
