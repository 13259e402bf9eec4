package nodebuild

import (
	"context"
	"crypto/ed25519"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/multiformats/go-multihash"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// cache is the builder's folder. The time of a blob tells when it was last used.
type cache struct{ dir string }

func (c cache) blobsDir() string { return filepath.Join(c.dir, "blobs") }
func (c cache) stepsDir() string { return filepath.Join(c.dir, "steps") }
func (c cache) workDir() string  { return filepath.Join(c.dir, "work") }

func (c cache) blobPath(sum rootnode.Digest) string {
	return filepath.Join(c.blobsDir(), hex.EncodeToString(sum))
}

// measure returns the free and the total bytes of the cache's disk.
func (c cache) measure() (free, size int64, err error) {
	var st unix.Statfs_t
	err = unix.Statfs(c.dir, &st)
	return int64(st.Bavail) * int64(st.Bsize), int64(st.Blocks) * int64(st.Bsize), err
}

// enoughRoom is the free space from which nothing is evicted, however large the disk is.
const enoughRoom = 2 << 30

// prepare removes what a killed builder has left. If the disk is short of room, it evicts the oldest files.
func (c cache) prepare(ctx context.Context) error {
	if err := errors.Join(build.RemoveCache(ctx, c.workDir()), os.MkdirAll(c.workDir(), 0o700), os.MkdirAll(c.blobsDir(), 0o700)); err != nil {
		return err
	}
	for _, age := range []time.Duration{7 * 24 * time.Hour, 24 * time.Hour, time.Hour, 0} {
		free, size, err := c.measure()
		if err != nil || free >= min(size/3, 4*enoughRoom) || age < time.Hour && free >= min(size/3, enoughRoom) {
			return err
		}
		_, err = build.PruneCache(ctx, c.stepsDir(), time.Now().Add(-age))
		if err = errors.Join(err, Prune(c.blobsDir(), time.Now().Add(-age))); err != nil {
			return err
		}
	}
	return nil
}

// has reports whether the cache has a blob, and marks it as used.
func (c cache) has(b blob) bool {
	info, err := os.Stat(c.blobPath(b.SHA256))
	return err == nil && info.Size() == b.Size && os.Chtimes(c.blobPath(b.SHA256), time.Time{}, time.Now()) == nil
}

// write stores a blob. A power cut may damage only a small one, because those are not synced. Most of
// them belong to a context, and writeContext verifies them.
func (c cache) write(b blob, fill func(io.Writer) error) error {
	f, err := os.CreateTemp(c.workDir(), "")
	if err != nil {
		return err
	}
	if err = fill(f); err == nil && b.Size > 1<<20 {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return os.Rename(f.Name(), c.blobPath(b.SHA256))
}

// copyFromDisks looks for a blob on the VM's disks, one of which is its base's image. That only saves an
// upload, so errors do not matter.
func (c cache) copyFromDisks(b blob) {
	const sector, maxPadding = 512, 4 << 20
	sizes, _ := filepath.Glob("/sys/block/*/size")
	for _, file := range sizes {
		text, _ := os.ReadFile(file)
		sectors, _ := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
		device := filepath.Join("/dev", filepath.Base(filepath.Dir(file)))
		if padding := sectors*sector - b.Size; padding >= 0 && padding <= maxPadding && c.write(b, func(w io.Writer) error { return copyBlob(w, b, device) }) == nil {
			return
		}
	}
}

// writeContext fills a new folder with a selection.
func (c cache) writeContext(dir string, files []build.SelectedFile) (err error) {
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	for _, f := range files {
		switch name := filepath.Join(dir, f.Path); {
		case f.Mode.IsDir():
			err = os.Mkdir(name, 0o700)
		case f.Mode&fs.ModeSymlink != 0:
			err = os.Symlink(f.Link, name)
		case f.Link != "":
			err = os.Link(filepath.Join(dir, f.Link), name)
		default:
			err = c.writeFile(name, blob{f.SHA256, f.Size})
		}
		if err != nil {
			return fmt.Errorf("write %s in the builder: %w", f.Path, err)
		}
	}
	for _, f := range slices.Backward(files) { // a folder's mode may shut its content off
		if f.Mode&fs.ModeSymlink == 0 {
			err = errors.Join(err, os.Chmod(filepath.Join(dir, f.Path), f.Mode))
		}
	}
	return err
}

func (c cache) writeFile(name string, b blob) error {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	if err = copyBlob(f, b, c.blobPath(b.SHA256)); errors.Is(err, errMismatch) {
		err = errors.Join(errors.New("its cached copy was damaged; build again"), os.Remove(c.blobPath(b.SHA256)))
	}
	return errors.Join(err, f.Close())
}

// jobStore is the build.Store and build.PackageStore of one job. It cuts no image into chunks, because
// form does that when it verifies them.
type jobStore struct {
	cache
	rootfs rootnode.Entry
}

func (s jobStore) Base(context.Context, cid.Cid) (*rootnode.Base, error) {
	return &rootnode.Base{Rootfs: s.rootfs}, nil
}

func (s jobStore) Path(e rootnode.Entry) (string, error) {
	if !s.has(blobOf(e)) {
		return "", store.ErrNotFound
	}
	return s.blobPath(e.SHA256), nil
}

func (s jobStore) AddImage(_ context.Context, name, kind, format string) (rootnode.Entry, error) {
	b, err := hashFile(io.Discard, name, maxImage)
	if err != nil {
		return rootnode.Entry{}, err
	}
	hash, err := multihash.Encode(b.SHA256, multihash.SHA2_256)
	if err == nil {
		err = moveSynced(name, s.blobPath(b.SHA256))
	}
	return rootnode.Entry{Kind: kind, Format: format, Root: cid.NewCidV1(cid.Raw, hash), Size: b.Size, SHA256: b.SHA256}, err
}

func moveSynced(from, to string) error {
	f, err := os.Open(from)
	if err != nil {
		return err
	}
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(from, to)
}

func (jobStore) PutPack(context.Context, rootnode.Root, ed25519.PrivateKey) (cid.Cid, error) {
	return cid.Undef, errors.New("a builder signs nothing")
}

func packagesName(install rootnode.Digest) string {
	return fmt.Sprintf("packages-%x.json", []byte(install))
}

func (s jobStore) KeepPackages(install rootnode.Digest, e rootnode.Entry) error {
	return memory{dir: s.blobsDir()}.write(packagesName(install), e)
}

func (s jobStore) KeptPackages(install rootnode.Digest) (e rootnode.Entry, err error) {
	if !(memory{dir: s.blobsDir()}).read(packagesName(install), &e) || !s.has(blobOf(e)) {
		return e, store.ErrNotFound
	}
	return e, nil
}
