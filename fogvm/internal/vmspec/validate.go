package vmspec

import (
	"errors"
	"fmt"
	"strings"

	"github.com/formthefog/formation/fogvm/internal/disks"
	"github.com/formthefog/formation/internal/protocol/guestwire"
)

// Bounds of a VM.
const (
	MaxVCPU   = 128
	MinMemory = 128 << 20
	MaxMemory = 256000 << 20
	MinDisk   = 64 << 20
)

// Validate checks the bounds stated at VM's fields.
func (v *VM) Validate() error {
	if err := v.validateConfidential(); err != nil {
		return err
	}
	switch {
	case !disks.IDPattern.MatchString(v.ID):
		return fmt.Errorf("VM ID %q: want 1 to 128 of [A-Za-z0-9._-], not starting with a dot", v.ID)
	case strings.HasSuffix(v.ID, disks.NextSuffix):
		return fmt.Errorf("VM ID %q: the ending %s is reserved", v.ID, disks.NextSuffix)
	case v.VCPU < 1 || v.VCPU > MaxVCPU:
		return fmt.Errorf("%d vCPUs: want 1 to %d", v.VCPU, MaxVCPU)
	case v.MemoryBytes < MinMemory || v.MemoryBytes > MaxMemory || v.MemoryBytes%(1<<20) != 0:
		return fmt.Errorf("%d bytes of memory: want whole MiB from 128 MiB to 256000 MiB", v.MemoryBytes)
	case v.Kernel == "" || v.Initrd == "":
		return errors.New("no kernel or no modules archive")
	case v.IsKeyKeeper():
		return nil
	case v.DiskBytes < MinDisk || v.DiskBytes%4096 != 0 || v.DiskBytes > 1<<47:
		return fmt.Errorf("%d bytes of disk: want a multiple of 4096, at least 64 MiB", v.DiskBytes)
	case v.VolumeBytes%4096 != 0 || v.VolumeBytes > 1<<47 || v.VolumeBytes > 0 && v.VolumeBytes < MinDisk:
		return fmt.Errorf("%d bytes of volumes: want a multiple of 4096, at least 64 MiB", v.VolumeBytes)
	case (v.VolumeBytes > 0) != (len(v.Guest.Volumes) > 0):
		return fmt.Errorf("%d bytes for %d volumes", v.VolumeBytes, len(v.Guest.Volumes))
	case len(v.Lowers) < 1 || len(v.Lowers) > guestwire.MaxLowers:
		return fmt.Errorf("%d layers: want 1 to %d", len(v.Lowers), guestwire.MaxLowers)
	case v.Toolbox < 0 || v.Toolbox > len(v.Lowers) || (v.Toolbox > 0) != (v.Guest.Image != ""):
		return fmt.Errorf("%d of %d layers as a toolbox: a container image needs one, and other packs have none", v.Toolbox, len(v.Lowers))
	case v.Guest.Init != "" && v.Guest.Init != guestwire.InitAgent && v.Guest.Init != guestwire.InitSystemd:
		return fmt.Errorf("INIT %s is not supported on this host; use INIT systemd or agent", v.Guest.Init)
	case v.Next == nil:
		return nil
	case v.Next.ID != v.ID || v.Next.Incarnation == v.Incarnation || v.Next.VolumeBytes > 0 || v.Next.Fenced || v.Next.Next != nil:
		return errors.New("the next VM needs the same ID and another disk, and can have no volumes and no lease")
	}
	return v.Next.Validate()
}

func (v *VM) validateConfidential() error {
	switch c := v.Confidential; {
	case c == nil:
		return nil
	case c.Firmware == "" || c.Boot.CPUs != v.VCPU:
		return errors.New("a confidential VM needs firmware, and the number of processors that it is measured with")
	case v.Next != nil:
		return errors.New("a confidential VM cannot start beside another")
	case v.IsKeyKeeper() && (v.DiskBytes+v.VolumeBytes > 0 || len(v.Lowers) > 0 || v.Copied):
		return errors.New("a key keeper has no disks")
	}
	return nil
}
