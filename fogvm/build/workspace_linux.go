package build

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/build/lockfile"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/store/rootnode"
)

// A workspace is the cache directory and this build's temporary directory in
// it:
//
//	tmp/ID, tmp/ID.lock      one build; stale if it is not locked
//	steps/KEY                locked, shared, by each build that has it in its stack
//	steps/KEY/meta.json      what a step gave
//	steps/KEY/upper          its difference, as the steps after it see it
//	base/DIGEST              a base, unpacked, where it cannot be mounted
//	base/DIGEST.json         its accounts
//	apt/DIGEST               package indexes and archives, checked by apt
//
// A build as root and one in a user namespace mark differences in ways that do
// not mix, so the latter's directories end in -user.
type workspace struct {
	dir   string
	kind  string // "" or "-user"
	tmp   string
	lock  *os.File
	steps []*os.File // locks on the steps that this build uses
	spawn *spawner
}

func openWorkspace(ctx context.Context, dir string, s *spawner) (_ *workspace, err error) {
	dir, err = filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	w := &workspace{dir: dir, spawn: s}
	if s.userns {
		w.kind = "-user"
	}
	for _, d := range []string{"", "tmp", "steps" + w.kind, "base" + w.kind, "apt" + w.kind} {
		if err := os.MkdirAll(filepath.Join(dir, d), 0o700); err != nil {
			return nil, fmt.Errorf("cache: %w", err)
		}
	}
	if err := w.removeStaleBuilds(ctx); err != nil {
		return nil, fmt.Errorf("cache: clean up after a killed build: %w", err)
	}
	for {
		// Lock first, so that no other build removes the new directory as stale.
		w.tmp = filepath.Join(dir, "tmp", rand.Text())
		w.lock, err = tryLock(w.tmp + ".lock")
		if errors.Is(err, errLocked) || errors.Is(err, fs.ErrNotExist) {
			continue // another build removed the file before we locked it
		}
		if err == nil {
			err = os.Mkdir(w.tmp, 0o700)
		}
		if err != nil {
			return nil, fmt.Errorf("cache: %w", err)
		}
		return w, nil
	}
}

// close removes the temporary directory, even after the build's context has ended.
func (w *workspace) close() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	errs := []error{w.removeTree(ctx, w.tmp), os.Remove(w.lock.Name()), w.lock.Close()}
	for _, f := range w.steps {
		errs = append(errs, f.Close())
	}
	return errors.Join(errs...)
}

var errLocked = errors.New("locked by another build")

// tryLock creates and locks a file without waiting.
func tryLock(name string) (*os.File, error) {
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	return f, flockOrClose(f, unix.LOCK_EX)
}

// lockStep locks a step's directory without waiting.
func lockStep(dir string, how int) (*os.File, error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	return f, flockOrClose(f, how)
}

// flockOrClose locks f without waiting, and closes f on failure. ErrNotExist means that the name is
// gone or refers to another file; a build holds the lock while it removes or renames one.
func flockOrClose(f *os.File, how int) error {
	err := unix.Flock(int(f.Fd()), how|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		err = errLocked
	}
	if err == nil {
		err = stillNamed(f)
	}
	if err != nil {
		return errors.Join(err, f.Close())
	}
	return nil
}

func stillNamed(f *os.File) error {
	locked, err := f.Stat()
	if err != nil {
		return err
	}
	now, err := os.Stat(f.Name())
	if err == nil && !os.SameFile(locked, now) {
		err = fs.ErrNotExist
	}
	return err
}

// removeStaleBuilds removes the temporary directories of dead builds. A directory without a lock
// file is either brand new or very old.
func (w *workspace) removeStaleBuilds(ctx context.Context) error {
	list, err := os.ReadDir(filepath.Join(w.dir, "tmp"))
	if err != nil {
		return err
	}
	for _, e := range list {
		name := filepath.Join(w.dir, "tmp", e.Name())
		if !e.IsDir() {
			if _, err := os.Stat(strings.TrimSuffix(name, ".lock")); !errors.Is(err, fs.ErrNotExist) {
				continue
			}
		} else if _, err := os.Stat(name + ".lock"); errors.Is(err, fs.ErrNotExist) {
			if info, err := e.Info(); err != nil || time.Since(info.ModTime()) < time.Hour {
				continue
			}
		}
		lock, err := tryLock(strings.TrimSuffix(name, ".lock") + ".lock")
		if errors.Is(err, errLocked) || errors.Is(err, fs.ErrNotExist) {
			continue // that build is running, or has just ended
		}
		if err != nil {
			return err
		}
		err = w.removeTree(ctx, strings.TrimSuffix(name, ".lock"))
		if err := errors.Join(err, os.Remove(lock.Name()), lock.Close()); err != nil {
			return err
		}
	}
	return nil
}

// removeTree deletes a tree, inside the user namespace if its owners require that.
func (w *workspace) removeTree(ctx context.Context, dir string) error {
	err := os.RemoveAll(dir)
	if err == nil || !w.spawn.userns {
		return err
	}
	_, err = w.spawn.runHelper(ctx, helperCall{req: request{Mode: modeRemove, Target: dir}})
	return err
}

// stepDir makes the directories of one step or helper: "upper", "work" and
// "mnt" in a new directory.
func (w *workspace) stepDir() (string, error) {
	dir, err := os.MkdirTemp(w.tmp, "s")
	if err != nil {
		return "", err
	}
	for _, d := range []string{"fs", "fs/upper", "fs/work", "mnt"} {
		// The upper directory's mode becomes that of / in the step.
		if err := os.Mkdir(filepath.Join(dir, d), 0o755); err != nil {
			return "", err
		}
	}
	return dir, os.Chmod(filepath.Join(dir, "fs/upper"), 0o755) // regardless of the umask
}

// A cachedStep is the content of meta.json.
//
// The cache is never synced to disk, which on a busy host would take longer than most steps.
// Instead, the first use after a reboot compares the diff with Digest. Damage from a crash is
// therefore a cache miss and not a wrong layer.
type cachedStep struct {
	Entry   *rootnode.Entry `json:"entry"`   // nil if nothing changed
	Bytes   int64           `json:"bytes"`   // of the diff
	Digest  string          `json:"digest"`  // of the diff, when it was packed
	Started int64           `json:"started"` // packRequest.Started when it was packed
	Boot    string          `json:"boot"`    // the boot that wrote or last checked it
	Text    string          `json:"text"`    // for debugging
	// Warnings are repeated by each build that uses the step.
	Warnings []string `json:"warnings,omitempty"`
	// Borrowed is true if the Formfile's users were in the image, and so may own files.
	Borrowed bool `json:"borrowed,omitempty"`
	// Kept is true if "upper" is needed even without a layer: for a step of a Dockerfile, a cache
	// mount, or an unpacked layer of an image.
	Kept bool `json:"kept,omitempty"`
	// Install has the packages of an INSTALL, if the build locked them.
	Install    *lockfile.Install `json:"install,omitempty"`
	Unlockable string            `json:"unlockable,omitempty"` // as in lockReply

	dir string // holds "upper"; stays until the build ends
}

func (c *cachedStep) upperDir() string { return filepath.Join(c.dir, "upper") }

func bootID() (string, error) {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(b)), err
}

func (w *workspace) stepPath(key string) string {
	return filepath.Join(w.dir, "steps"+w.kind, key)
}

// lookupStep finds a cached step whose layer is still in the store. It protects the step from
// eviction until the build ends.
func (w *workspace) lookupStep(key string, st Store) (*cachedStep, bool) {
	dir := w.stepPath(key)
	lock, err := lockStep(dir, unix.LOCK_SH)
	if err != nil {
		return nil, false
	}
	c, ok := readStep(dir, st)
	if !ok {
		_ = lock.Close() // nothing was written
		return nil, false
	}
	w.steps = append(w.steps, lock)
	return c, true
}

func readStep(dir string, st Store) (*cachedStep, bool) {
	meta := filepath.Join(dir, "meta.json")
	c := cachedStep{dir: dir}
	if err := jsonfile.Read(meta, &c); err != nil {
		return nil, false
	}
	if c.Entry != nil {
		if _, err := st.Path(*c.Entry); err != nil && c.Kept {
			c.Entry = nil // it is packed again
		} else if err != nil {
			return nil, false
		}
	}
	if c.Entry != nil {
		// A stored step may have the digest only beside the entry.
		if err := c.Entry.Files.UnmarshalText([]byte(c.Digest)); err != nil || len(c.Entry.Files) != sha256.Size {
			return nil, false
		}
	}
	if _, err := os.Stat(c.upperDir()); err != nil && (c.Entry != nil || c.Kept) {
		return nil, false
	}
	now := time.Now()
	_ = os.Chtimes(meta, now, now) // only the order of eviction depends on it
	return &c, true
}

// releaseLastStep unlocks the step that lookupStep returned last.
func (w *workspace) releaseLastStep() error {
	last := len(w.steps) - 1
	lock := w.steps[last]
	w.steps = w.steps[:last]
	return lock.Close()
}

// commitStep caches the step in dir, a stepDir, under key. If another build is using that key, its
// entry stays, and this build keeps its result in dir.
func (w *workspace) commitStep(ctx context.Context, dir, key string, c *cachedStep) error {
	c.dir = filepath.Join(dir, "fs")
	if err := w.removeTree(ctx, filepath.Join(c.dir, "work")); err != nil {
		return err
	}
	if c.Entry == nil && !c.Kept {
		if err := w.removeTree(ctx, c.upperDir()); err != nil {
			return err
		}
	}
	if err := writeMeta(c.dir, c); err != nil {
		return err
	}
	lock, err := lockStep(c.dir, unix.LOCK_SH)
	if err != nil {
		return err
	}
	w.steps = append(w.steps, lock)
	to := w.stepPath(key)
	if err := w.withdrawStep(to, filepath.Join(dir, "old")); err != nil && !errors.Is(err, errLocked) {
		return err
	}
	if err := os.Rename(c.dir, to); errors.Is(err, fs.ErrExist) {
		return nil
	} else if err != nil {
		return err
	}
	c.dir = to
	return nil
}

// withdrawStep moves a step out of the cache. It returns errLocked if the step is in use.
func (w *workspace) withdrawStep(step, to string) error {
	lock, err := lockStep(step, unix.LOCK_EX)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return errors.Join(os.Rename(step, to), lock.Close())
}

// writeMeta atomically writes meta.json into dir, with the current boot ID.
func writeMeta(dir string, c *cachedStep) (err error) {
	if c.Boot, err = bootID(); err != nil {
		return err
	}
	b, err := json.Marshal(c)
	if err != nil {
		return err
	}
	tmp := filepath.Join(dir, "meta."+rand.Text())
	if err := os.WriteFile(tmp, b, 0o600); err != nil {
		return err
	}
	return os.Rename(tmp, filepath.Join(dir, "meta.json"))
}

// evictSteps removes the steps that were last used before since, if that is not zero. It then
// removes the least recently used steps until at most most bytes remain. It skips steps in use.
func (w *workspace) evictSteps(ctx context.Context, most int64, since time.Time) (freed int64, err error) {
	list, err := os.ReadDir(filepath.Join(w.dir, "steps"+w.kind))
	if err != nil {
		return 0, err
	}
	type item struct {
		dir   string
		used  time.Time
		bytes int64
	}
	var items []item
	var total int64
	for _, e := range list {
		dir := w.stepPath(e.Name())
		meta := filepath.Join(dir, "meta.json")
		st, err := os.Stat(meta)
		if err != nil {
			continue
		}
		b, err := os.ReadFile(meta)
		if err != nil {
			continue
		}
		var c cachedStep
		if json.Unmarshal(b, &c) != nil {
			c.Bytes = 0
		}
		items = append(items, item{dir, st.ModTime(), c.Bytes})
		total += c.Bytes
	}
	slices.SortFunc(items, func(a, b item) int { return a.used.Compare(b.used) })
	for _, it := range items {
		if total <= most && !it.used.Before(since) {
			break
		}
		to := filepath.Join(w.tmp, rand.Text())
		if err := w.withdrawStep(it.dir, to); errors.Is(err, errLocked) {
			continue
		} else if err != nil {
			return freed, err
		}
		if err := w.removeTree(ctx, to); err != nil {
			return freed, err
		}
		total -= it.bytes
		freed += it.bytes
	}
	return freed, nil
}

// aptDirs returns the package cache of a base, or a private one while another build uses it. The
// caller must call release.
func (w *workspace) aptDirs(digest string) (lists, debs string, release func() error, err error) {
	dir := filepath.Join(w.dir, "apt"+w.kind, digest)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", "", nil, err
	}
	lock, err := tryLock(filepath.Join(dir, "lock"))
	release = func() error { return nil }
	switch {
	case errors.Is(err, errLocked):
		if dir, err = os.MkdirTemp(w.tmp, "apt"); err != nil {
			return "", "", nil, err
		}
	case err != nil:
		return "", "", nil, err
	default:
		release = lock.Close
	}
	if lists, debs, err = makeAptDirs(dir); err != nil {
		return "", "", nil, errors.Join(err, release())
	}
	return lists, debs, release, nil
}

func makeAptDirs(dir string) (lists, debs string, err error) {
	lists, debs = filepath.Join(dir, "lists"), filepath.Join(dir, "debs")
	for _, d := range []string{lists, debs, filepath.Join(lists, "partial"), filepath.Join(debs, "partial")} {
		if err := os.MkdirAll(d, 0o755); err != nil {
			return "", "", err
		}
	}
	return lists, debs, nil
}
