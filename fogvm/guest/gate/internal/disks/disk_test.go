package disks

import (
	"crypto/aes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/crypto/xts"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/store/run"
)

type bench struct {
	*custodytest.World
	path string
}

func newBench(t *testing.T, mode string) bench {
	b := bench{custodytest.New(t, mode), filepath.Join(t.TempDir(), "disk")}
	b.Must(errors.Join(os.WriteFile(b.path, nil, 0o600), os.Truncate(b.path, 128<<20)))
	return b
}

func (b bench) inspect(slot int, role custody.DiskRole, marks ...[]byte) (*Disk, error) {
	g := b.Launch(b.ReplicaHost("n1", slot))
	b.AskOwner(g, marks...)
	return Inspect(b.path, role, g.Guest)
}

func (b bench) write(data []byte, at int64) { b.Must((&Disk{path: b.path}).writeSynced(data, at)) }

// format writes a superblock of generation 5 and its mirror.
func (b bench) format(role custody.DiskRole) *Disk {
	d, err := b.inspect(0, role)
	b.Must(err)
	b.Must(d.format(func() error {
		cipher, err := xts.NewCipher(aes.NewCipher, d.header.Key[:])
		for _, at := range []uint64{superOffset, superMirror} {
			super := make([]byte, sectorSize)
			binary.LittleEndian.PutUint64(super[superAddressAt:], at)
			copy(super[superMagicAt:], superMagic+"\x05")
			*(*[32]byte)(super) = sha256.Sum256(super[32:])
			cipher.Encrypt(super, super, at/sectorSize)
			b.write(super, int64(headerArea+at))
		}
		return err
	}))
	return d
}

func TestOnlyAnEmptyDiskOrAnInterruptedFormatIsBlank(t *testing.T) {
	sealed := func(b bench) { b.Must(b.format(custody.VolumesDisk).seal()) }
	for name, c := range map[string]struct {
		prepare func(bench)
		slot    int
		blank   bool
		err     error
	}{
		"zeros":              {prepare: func(bench) {}, blank: true},
		"interrupted format": {prepare: func(b bench) { b.format(custody.VolumesDisk) }, blank: true},
		"formatted":          {prepare: sealed},
		"one damaged header": {prepare: func(b bench) { sealed(b); b.write([]byte("damage"), 50) }},
		"two damaged ones":   {prepare: func(b bench) { sealed(b); b.write(make([]byte, headerArea), 0) }, err: custody.ErrForeignDisk},
		"erased start":       {prepare: func(b bench) { sealed(b); b.write(make([]byte, 2<<20), 0) }, err: custody.ErrForeignDisk},
		"ext4":               {prepare: func(b bench) { b.write([]byte{0x53, 0xef}, 1080) }, err: custody.ErrForeignDisk},
		"another slot's":     {prepare: sealed, slot: 1, err: custody.ErrForeignDisk},
		"the root disk":      {prepare: func(b bench) { b.Must(b.format(custody.RootDisk).seal()) }, err: custody.ErrForeignDisk},
	} {
		b := newBench(t, run.ConfidentialOn)
		c.prepare(b)
		if d, err := b.inspect(c.slot, custody.VolumesDisk); !errors.Is(err, c.err) || err == nil && (d.found.Blank != c.blank || !c.blank && d.found.Generation != 5) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestMarkRefusesAnOlderOrEmptyDisk(t *testing.T) {
	b := newBench(t, run.ConfidentialOn)
	d := b.format(custody.VolumesDisk)
	b.Must(errors.Join(d.seal(), d.keys.MarkDisk(custody.VolumesDisk, d.header.ID, 6)))
	for _, name := range []string{"older", "empty"} {
		if _, err := b.inspect(0, custody.VolumesDisk, d.keys.Handle(custody.Call{}).State.Marks...); !errors.Is(err, custody.ErrOlderDisk) {
			t.Errorf("%s: %v", name, err)
		}
		b.Must(errors.Join(os.Truncate(b.path, 0), os.Truncate(b.path, 128<<20)))
	}
}

func TestInheritedDiskIsSealedAgain(t *testing.T) {
	b := newBench(t, run.ConfidentialOn)
	b.Must(b.format(custody.VolumesDisk).seal())
	b.Change(func(s *appspec.Spec) { s.Grant = custody.Inherit(s.Grant, b.InstanceKey(), 1, b.InstanceKey(), 0) })
	for _, inherited := range []bool{true, false} {
		d, err := b.inspect(1, custody.VolumesDisk)
		b.Must(err)
		if d.found.Inherited != inherited || d.needsSeal != inherited || d.found.Generation != 5 {
			t.Fatalf("found %+v", d.found)
		}
		b.Must(d.seal())
	}
}

func TestLockedRootDiskGetsANewKeyAtEachBoot(t *testing.T) {
	b := newBench(t, run.ConfidentialLocked)
	first := b.format(custody.RootDisk)
	b.Must(first.seal())
	if second := b.format(custody.RootDisk); !second.found.Blank || second.header.Key == first.header.Key {
		t.Error("the second boot can read the disk of the first")
	}
}

func TestOnlyAScratchDiskIsFormattedWhenLockingChanges(t *testing.T) {
	for _, c := range []struct {
		from, to string
		err      error
	}{{run.ConfidentialOn, run.ConfidentialLocked, errNotScratch}, {run.ConfidentialLocked, run.ConfidentialOn, nil}} {
		b := newBench(t, c.from)
		b.Must(b.format(custody.RootDisk).seal())
		b.Change(func(s *appspec.Spec) { s.Pack = b.NewPack("first", "runtime", c.to) })
		if d, err := b.inspect(0, custody.RootDisk); !errors.Is(err, c.err) || err == nil && !d.found.Blank {
			t.Errorf("from %s to %s: %v", c.from, c.to, err)
		}
	}
}

func TestTheMirrorReplacesADamagedSuperblock(t *testing.T) {
	b := newBench(t, run.ConfidentialOn)
	b.Must(b.format(custody.VolumesDisk).seal())
	b.write([]byte("damage"), headerArea+superOffset+500)
	for _, isDamaged := range []bool{true, false} {
		d, err := b.inspect(0, custody.VolumesDisk)
		b.Must(err)
		if d.found.Generation != 5 || (d.repairedSuper != nil) != isDamaged {
			t.Fatalf("damaged: %t, found %+v", isDamaged, d.found)
		}
		b.Must(d.repair(slog.New(slog.DiscardHandler)))
		b.write([]byte("damage"), headerArea+superMirror+500)
	}
	b.write([]byte("damage"), headerArea+superOffset+500)
	if _, err := b.inspect(0, custody.VolumesDisk); err == nil {
		t.Error("a disk without any superblock is accepted")
	}
}
