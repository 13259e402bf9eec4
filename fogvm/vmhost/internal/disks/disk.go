package disks

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/durable"
)

// MakeDisk creates a sparse ext4 image of size bytes, which gets its name only when it is complete
// and synced. An existing image is enlarged if necessary. The guest then grows the file system,
// which the host never reads.
func MakeDisk(ctx context.Context, path string, size uint64) error {
	return makeDisk(path, size, func(tmp string) error { return formatExt4(ctx, tmp) })
}

// MakeBlankDisk is MakeDisk for a guest that formats its disk itself. A new disk is all zeros.
func MakeBlankDisk(_ context.Context, path string, size uint64) error {
	return makeDisk(path, size, func(string) error { return nil })
}

// IsWritten reports whether anything was written to a disk from MakeBlankDisk. It reads no data.
func IsWritten(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	_, err = f.Seek(0, unix.SEEK_DATA)
	return err == nil
}

func makeDisk(path string, size uint64, format func(path string) error) error {
	info, err := os.Stat(path)
	if err == nil {
		if uint64(info.Size()) >= size {
			return nil
		}
		return GrowDisk(path, size)
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("make disk: %w", err)
	}
	tmp := path + ".new"
	f, err := os.OpenFile(tmp, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("make disk: %w", err)
	}
	err = f.Truncate(int64(size))
	if err == nil {
		err = format(tmp)
	}
	// Without the sync, a host crash could leave an image of zeros under the final name.
	if err == nil {
		err = durable.SyncFile(f)
	}
	err = errors.Join(err, f.Close())
	if err == nil {
		durable.CrashPoint("new disk made")
		err = os.Rename(tmp, path)
		durable.CrashPoint("new disk named")
	}
	if err != nil {
		return errors.Join(fmt.Errorf("make disk: %w", err), os.Remove(tmp))
	}
	if err := durable.SyncFolder(filepath.Dir(path)); err != nil {
		return fmt.Errorf("make disk: %w", err)
	}
	return nil
}

// GrowDisk sets the size of a disk durably.
func GrowDisk(path string, size uint64) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return fmt.Errorf("grow disk: %w", err)
	}
	err = f.Truncate(int64(size))
	durable.CrashPoint("grown")
	if err := errors.Join(err, durable.SyncFile(f), f.Close()); err != nil {
		return fmt.Errorf("grow disk: %w", err)
	}
	return nil
}

func formatExt4(ctx context.Context, path string) error {
	cmd := exec.CommandContext(ctx, "mkfs.ext4", mkfsArgs(path)...)
	cmd.Env = append(os.Environ(), "E2FSPROGS_FAKE_TIME=1", "SOURCE_DATE_EPOCH=1", "MKE2FS_CONFIG=/dev/null")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("mkfs.ext4: %w: %s", err, strings.TrimSpace(string(out)))
	}
	return nil
}

// mkfsArgs sets every option, so that the host's mke2fs.conf and clock do not matter. The new file
// is all zeros, so neither host nor guest has to write the inode tables. No blocks are reserved,
// because the whole disk belongs to the guest.
func mkfsArgs(path string) []string {
	return []string{
		"-q", "-F", "-t", "ext4", "-b", "4096", "-I", "256", "-i", "16384", "-m", "0", "-L", "formation",
		"-O", "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum",
		"-U", "6f8c1a52-5d0e-4c1b-9d52-0f0a6d61696e",
		"-E", "hash_seed=6f8c1a52-5d0e-4c1b-9d52-0f0a6d61696e,lazy_itable_init=1,lazy_journal_init=1,discard,root_owner=0:0",
		path,
	}
}

// MarkData records that a guest has left data on the disk in dir.
func MarkData(dir string) error {
	f, err := os.OpenFile(filepath.Join(dir, dataFile), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("mark disk: %w", err)
	}
	if err := errors.Join(f.Close(), durable.SyncFolder(dir)); err != nil {
		return fmt.Errorf("mark disk: %w", err)
	}
	return nil
}

// HasData reports whether MarkData was called for dir. An error counts as true.
func HasData(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, dataFile))
	return !errors.Is(err, fs.ErrNotExist)
}
