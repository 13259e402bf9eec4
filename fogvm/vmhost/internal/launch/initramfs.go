package launch

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/u-root/u-root/pkg/cpio"

	"github.com/formthefog/formation/internal/durable"
)

// EnsureInitramfs returns the path of the guest's initramfs in cacheDir, and builds it if
// necessary. The file is a newc archive with guestBinary as /init, followed by the base's modules
// archive; the kernel unpacks both. Its name is the hash of its parts, so a changed part never
// overwrites a file that a VM may boot from.
func EnsureInitramfs(cacheDir, guestBinary, modules string) (string, error) {
	key := sha256.New()
	for _, part := range []string{guestBinary, modules} {
		f, err := os.Open(part)
		if err != nil {
			return "", fmt.Errorf("initramfs: %w", err)
		}
		n, err := io.Copy(key, f)
		f.Close()
		if err != nil {
			return "", fmt.Errorf("initramfs: read %s: %w", part, err)
		}
		fmt.Fprintf(key, "|%d|", n)
	}
	path := filepath.Join(cacheDir, "initramfs-"+hex.EncodeToString(key.Sum(nil)[:16]))
	if _, err := os.Stat(path); err == nil {
		return path, nil
	} else if !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("initramfs: %w", err)
	}
	if err := os.MkdirAll(cacheDir, 0o700); err != nil {
		return "", fmt.Errorf("initramfs: %w", err)
	}
	tmp, err := os.CreateTemp(cacheDir, ".initramfs-*")
	if err != nil {
		return "", fmt.Errorf("initramfs: %w", err)
	}
	defer os.Remove(tmp.Name())
	defer tmp.Close()
	if err := writeInitramfs(tmp, guestBinary, modules); err != nil {
		return "", fmt.Errorf("initramfs: %w", err)
	}
	// The file is world-readable, because QEMU opens it as another user. It is not synced: after a
	// host crash no VM runs, so CleanCache empties the cache.
	if err := errors.Join(tmp.Chmod(0o444), os.Rename(tmp.Name(), path)); err != nil {
		return "", fmt.Errorf("initramfs: %w", err)
	}
	return path, nil
}

// writeInitramfs is deterministic: fixed order, times, owners and inodes.
func writeInitramfs(w io.Writer, guestBinary, modules string) error {
	binary, err := os.ReadFile(guestBinary)
	if err != nil {
		return err
	}
	records := []cpio.Record{
		cpio.Directory("dev", 0o755), cpio.Directory("proc", 0o755), cpio.Directory("sys", 0o755),
		// The kernel opens the console for process 1 before /dev is mounted.
		cpio.CharDev("dev/console", 0o600, 5, 1),
		cpio.StaticFile("init", string(binary), 0o755),
	}
	cpio.MakeAllReproducible(records)
	for i := range records {
		records[i].Ino = uint64(i + 1)
	}
	out := cpio.Newc.Writer(w)
	if err := cpio.WriteRecords(out, records); err != nil {
		return err
	}
	if err := cpio.WriteTrailer(out); err != nil {
		return err
	}
	f, err := os.Open(modules)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.Copy(w, f)
	return err
}

// CleanCache removes the initramfs files that are not in keep. Keep only files that a running VM
// uses: only that proves that the host has not crashed since they were written.
func CleanCache(cacheDir string, keep map[string]bool) error {
	entries, err := durable.ReadDirIfExists(cacheDir)
	if err != nil {
		return err
	}
	var errs []error
	for _, e := range entries {
		if path := filepath.Join(cacheDir, e.Name()); !keep[path] {
			errs = append(errs, os.Remove(path))
		}
	}
	return errors.Join(errs...)
}
