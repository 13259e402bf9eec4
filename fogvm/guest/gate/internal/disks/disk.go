// Package disks opens the layers and the writable disks of a confidential guest.
//
// A layer is read through dm-verity. A writable disk begins with 64 KiB for two copies of its sealed
// custody.DiskHeader. The rest is btrfs with SHA-256 checksums, under aes-xts-plain64 with sectors of 4 KiB.
//
// The package formats only a disk that is empty, one whose format was interrupted, and the scratch disk of a
// locked release. It does not guarantee that all blocks of a disk come from one history: btrfs links its
// nodes by generation, and not by hash.
package disks

import (
	"bytes"
	"crypto/aes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"

	"golang.org/x/crypto/xts"

	"github.com/formthefog/formation/fogvm/confidential/custody"
)

const (
	headerArea = 64 << 10 // one block of a checkpoint
	sectorSize = 4 << 10
	// unfinished stands in place of the first header from the start of a format to its end. The root disk of
	// a locked release keeps it.
	unfinished = "formation disk, not formatted\n"
)

// headerOffsets are in the order of writing. A torn write damages at most one copy.
var headerOffsets = []int64{headerArea / 2, 0}

// The superblock of btrfs; see btrfs_super_block in the kernel.
const (
	superOffset     = 64 << 10
	superMirror     = 64 << 20
	superMagic      = "_BHRfS_M"
	superAddressAt  = 0x30
	superMagicAt    = 0x40
	superGeneration = 0x48
)

var errNotScratch = errors.New("it has the files of an earlier release, which a locked release would erase; ship it again with --new-disk")

// Disk is a writable disk that the guest has accepted.
type Disk struct {
	path   string
	role   custody.DiskRole
	keys   *custody.Guest
	size   int64 // without the header area, in whole sectors
	header custody.DiskHeader
	found  custody.FoundDisk
	// isScratch means that the key is for one boot, and is never stored.
	isScratch bool
	// needsSeal means that a copy of the header is missing, damaged or inherited.
	needsSeal bool
	goodCopy  int64 // the offset of the copy that header comes from
	// repairedSuper replaces a damaged first superblock, which is the only one that the kernel reads.
	repairedSuper []byte
}

// Inspect decides about the device or file at path, and writes nothing. The guest must have its key. The error
// wraps custody.ErrOlderDisk or custody.ErrForeignDisk if the guest refuses the disk.
func Inspect(path string, role custody.DiskRole, keys *custody.Guest) (*Disk, error) {
	d := &Disk{path: path, role: role, keys: keys}
	err := d.readState()
	if err == nil {
		err = keys.AcceptDisk(role, d.found)
	}
	if err != nil {
		return nil, d.describe(err)
	}
	return d, nil
}

func (d *Disk) describe(err error) error {
	if d.role == custody.VolumesDisk {
		return fmt.Errorf("volumes: %w", err)
	}
	return fmt.Errorf("root disk: %w", err)
}

func (d *Disk) readState() error {
	u, err := d.keys.Unlocked()
	if err != nil {
		return err
	}
	f, err := os.Open(d.path)
	if err != nil {
		return err
	}
	defer f.Close()
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	start := make([]byte, 1<<20) // every file system has something here
	if _, err := f.ReadAt(start, 0); err != nil {
		return fmt.Errorf("read its header: %w", err)
	}
	d.size, d.isScratch = (size-headerArea)/sectorSize*sectorSize, u.IsLocked() && d.role == custody.RootDisk
	isBlank := bytes.HasPrefix(start, []byte(unfinished))
	if !isBlank && isZero(start) {
		if isBlank, err = lacksMirror(f); err != nil {
			return err
		}
	}
	if isBlank {
		d.header, d.found, d.needsSeal = custody.NewDiskHeader(), custody.FoundDisk{Blank: true}, !d.isScratch
		return nil
	}
	if d.isScratch {
		return errNotScratch
	}
	if err := d.openHeader(start); err != nil {
		return err
	}
	return d.readGeneration(f)
}

func isZero(b []byte) bool { return !slices.ContainsFunc(b, func(c byte) bool { return c != 0 }) }

// lacksMirror tells an empty disk from one whose start was erased.
func lacksMirror(f io.ReaderAt) (bool, error) {
	mirror := make([]byte, sectorSize)
	if _, err := f.ReadAt(mirror, headerArea+superMirror); err != nil && !errors.Is(err, io.EOF) {
		return false, err
	}
	return isZero(mirror), nil
}

// openHeader prefers a copy that the replica has sealed itself.
func (d *Disk) openHeader(start []byte) error {
	opened := false
	for _, at := range headerOffsets {
		h, inherited, err := d.keys.OpenHeader(start[at:][:custody.SealedHeaderSize], d.role)
		if err != nil && !errors.Is(err, custody.ErrForeignDisk) {
			return err
		}
		d.needsSeal = d.needsSeal || err != nil || inherited
		if err == nil && (!opened || !inherited) {
			d.header, d.found, d.goodCopy, opened = h, custody.FoundDisk{ID: h.ID, Inherited: inherited}, at, true
		}
	}
	if !opened {
		return custody.ErrForeignDisk
	}
	return nil
}

// readGeneration decrypts the superblock or else its mirror, so that the kernel never mounts a disk that is
// plainly too old.
func (d *Disk) readGeneration(f io.ReaderAt) error {
	cipher, err := xts.NewCipher(aes.NewCipher, d.header.Key[:])
	if err != nil {
		return err
	}
	super := make([]byte, sectorSize)
	for _, at := range []int64{superOffset, superMirror} {
		if _, err := f.ReadAt(super, headerArea+at); err != nil {
			return fmt.Errorf("read its file system: %w", err)
		}
		cipher.Decrypt(super, super, uint64(at/sectorSize))
		if sha256.Sum256(super[sha256.Size:]) != [sha256.Size]byte(super) || !bytes.HasPrefix(super[superMagicAt:], []byte(superMagic)) {
			continue
		}
		d.found.Generation = binary.LittleEndian.Uint64(super[superGeneration:])
		if at != superOffset {
			binary.LittleEndian.PutUint64(super[superAddressAt:], superOffset)
			*(*[sha256.Size]byte)(super) = sha256.Sum256(super[sha256.Size:])
			cipher.Encrypt(super, super, superOffset/sectorSize)
			d.repairedSuper = super
		}
		return nil
	}
	return errors.New("its file system is damaged; restore a checkpoint or a backup")
}

// repair does what btrfs rescue super-recover does. A mirror lacks what was synced since the last commit.
func (d *Disk) repair(log *slog.Logger) error {
	if d.repairedSuper == nil {
		return nil
	}
	log.Warn("replacing a damaged superblock with its mirror; the last seconds before a crash may be lost", "disk", d.role)
	return d.writeSynced(d.repairedSuper, headerArea+superOffset)
}

// format calls makeFileSystem if the disk is blank. The disk counts as blank until seal has run.
func (d *Disk) format(makeFileSystem func() error) error {
	if !d.found.Blank {
		return nil
	}
	area := make([]byte, headerArea)
	copy(area, unfinished)
	// The first sector goes first: any other byte alone would make the disk look like a stranger's.
	if err := d.writeSynced(area[:sectorSize], 0); err != nil {
		return err
	}
	if err := d.writeSynced(area[sectorSize:], sectorSize); err != nil {
		return err
	}
	return makeFileSystem()
}

// seal writes both copies of the header, if one needs it. It must precede the disk's first mark.
func (d *Disk) seal() error {
	if !d.needsSeal {
		return nil
	}
	sealed, err := d.keys.SealHeader(d.header, d.role)
	if err != nil {
		return err
	}
	sector := make([]byte, sectorSize)
	copy(sector, sealed)
	offsets := slices.Clone(headerOffsets)
	if !d.found.Blank && d.goodCopy == offsets[0] { // never write over the only good copy first
		slices.Reverse(offsets)
	}
	for _, at := range offsets {
		if err := d.writeSynced(sector, at); err != nil {
			return fmt.Errorf("write its header: %w", err)
		}
	}
	return nil
}

func (d *Disk) writeSynced(data []byte, at int64) error {
	f, err := os.OpenFile(d.path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(data, at)
	return errors.Join(err, f.Sync(), f.Close())
}
