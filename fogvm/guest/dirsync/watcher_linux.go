package dirsync

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"

	"github.com/formthefog/formation/internal/wakeup"
)

const (
	dirsyncFlag = 0x00010000 // FS_DIRSYNC_FL
	// After readBurst reads in quick succession, the Watcher lets events gather for readInterval. Waking up for each
	// file would slow down a program that creates thousands. Without the flag, every commit waits for the Watcher.
	readBurst, readInterval, readIntervalWithoutFlag = 16, 250 * time.Millisecond, 20 * time.Millisecond
	// maxFolders limits the Watcher's memory. A folder that it forgets keeps its flag.
	maxFolders = 4096
	// severalDatabases is no file's name.
	severalDatabases = "/"
)

// Config describes the file system to watch.
type Config struct {
	// Disk is its mount point.
	Disk string
	// IsScratch reports whether the commits in a folder may be lost. The path starts at Disk, with a slash.
	IsScratch func(folder string) bool
	Log       *slog.Logger
}

// Watcher watches one file system.
type Watcher struct {
	cfg          Config
	disk, events int // descriptors
	obeysFlag    bool
	// databases has the folders in which a journal has appeared, each with its database's name or severalDatabases.
	databases map[handle]string
}

// New starts to collect events, which needs root. Run must follow.
func New(cfg Config) (*Watcher, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(cfg.Disk, &st); err != nil {
		return nil, fmt.Errorf("watch %s: %w", cfg.Disk, err)
	}
	return newWatcher(cfg, st.Type == unix.EXT4_SUPER_MAGIC)
}

func newWatcher(cfg Config, obeysFlag bool) (*Watcher, error) {
	w := &Watcher{cfg: cfg, obeysFlag: obeysFlag, databases: map[handle]string{}}
	mask := uint64(unix.FAN_DELETE)
	if obeysFlag { // an overlay moves a new file into place if a lower layer has its name
		mask = unix.FAN_CREATE | unix.FAN_MOVED_TO | unix.FAN_ONDIR
	}
	var err error
	if w.disk, err = unix.Open(cfg.Disk, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0); err != nil {
		return nil, fmt.Errorf("watch %s: %w", cfg.Disk, err)
	}
	if w.events, err = unix.FanotifyInit(unix.FAN_CLOEXEC|unix.FAN_REPORT_DFID_NAME_TARGET, unix.O_RDONLY); err != nil {
		return nil, fmt.Errorf("watch %s: %w", cfg.Disk, errors.Join(err, unix.Close(w.disk)))
	}
	if err := unix.FanotifyMark(w.events, unix.FAN_MARK_ADD|unix.FAN_MARK_FILESYSTEM, mask, w.disk, ""); err != nil {
		return nil, fmt.Errorf("watch %s: %w", cfg.Disk, errors.Join(err, unix.Close(w.events), unix.Close(w.disk)))
	}
	return w, nil
}

// Run acts on the events until ctx ends. It logs the first folder that it fails on, and goes on.
func (w *Watcher) Run(ctx context.Context) error {
	defer unix.Close(w.disk)
	defer unix.Close(w.events)
	cancelled, cancel, err := os.Pipe()
	if err != nil {
		return err
	}
	defer cancelled.Close()
	defer cancel.Close()
	defer context.AfterFunc(ctx, func() { cancel.Close() })()
	// Go's own poller would wake up for each event, also during a pause.
	waits := []unix.PollFd{{Fd: int32(w.events), Events: unix.POLLIN}, {Fd: int32(cancelled.Fd()), Events: unix.POLLIN}}
	pace, buffer, warned := rate.NewLimiter(rate.Every(readInterval), readBurst), make([]byte, 64<<10), false
	if !w.obeysFlag {
		pace.SetLimit(rate.Every(readIntervalWithoutFlag))
	}
	var events []event
	for {
		n := 0
		_, err := unix.Poll(waits, -1)
		if ctx.Err() != nil {
			return nil
		} else if err == nil {
			n, err = unix.Read(w.events, buffer)
		}
		if err == nil {
			events, err = parseEvents(events[:0], buffer[:n])
		}
		if errors.Is(err, unix.EINTR) {
			continue
		} else if err != nil {
			return fmt.Errorf("watch %s: %w", w.cfg.Disk, err)
		}
		if err := w.handleEvents(events); err != nil && !warned {
			w.cfg.Log.Warn("a power cut may undo SQLite's last commit", "disk", w.cfg.Disk, "err", err)
			warned = true
		}
		if n < len(buffer)/2 { // else more events may be waiting
			wakeup.Sleep(ctx, pace.Reserve().Delay())
		}
	}
}

func (w *Watcher) handleEvents(events []event) (err error) {
	for _, e := range events {
		if e.mask&unix.FAN_Q_OVERFLOW != 0 { // a journal that was missed appears again with the next commit
			err = errors.Join(err, unix.Syncfs(w.disk))
		} else if e.mask&unix.FAN_ONDIR != 0 {
			continue
		} else if database, ok := bytes.CutSuffix(e.name, []byte("-journal")); ok {
			err = errors.Join(err, w.protect(handle(e.folder), string(database)))
		} else if database, ok := bytes.CutSuffix(e.name, []byte("-wal")); ok {
			err = errors.Join(err, w.release(handle(e.folder), string(database)))
		}
	}
	// New folders come last, so that one with a database of its own is never without the flag.
	const newFolder = unix.FAN_CREATE | unix.FAN_ONDIR
	for _, e := range events {
		if e.mask&newFolder != newFolder {
			continue
		}
		if _, hasDatabase := w.databases[handle(e.entry)]; !hasDatabase {
			err = errors.Join(err, w.withFolder(handle(e.entry), clearFlag))
		}
	}
	return err
}

// protect makes the commits in a folder durable, including one that has just happened.
func (w *Watcher) protect(folder handle, database string) error {
	if known, ok := w.databases[folder]; ok {
		if known != database {
			w.databases[folder] = severalDatabases
		}
		return nil
	}
	return w.withFolder(folder, func(fd int) error {
		isScratch, err := w.isScratch(fd)
		switch {
		case err != nil || isScratch:
			return err
		case !w.obeysFlag:
			return unix.Fsync(fd)
		}
		if changed, err := setFlag(fd, true); err != nil {
			return errors.Join(err, unix.Fsync(fd))
		} else if changed {
			if err := unix.Fsync(fd); err != nil {
				return err
			}
		}
		if len(w.databases) == maxFolders {
			clear(w.databases)
		}
		w.databases[folder] = database
		return nil
	})
}

// release clears the flag if the folder's only database has changed to a write-ahead log. That change itself uses a
// journal. Later commits do not, but the flag would slow down each connection that creates and deletes the log.
func (w *Watcher) release(folder handle, database string) error {
	if known, ok := w.databases[folder]; !ok || known != database {
		return nil
	}
	delete(w.databases, folder)
	return w.withFolder(folder, clearFlag)
}

// withFolder calls do unless the folder is gone.
func (w *Watcher) withFolder(folder handle, do func(fd int) error) error {
	fd, err := openFolder(w.disk, folder)
	if errors.Is(err, unix.ESTALE) {
		return nil
	} else if err != nil {
		return fmt.Errorf("open a folder: %w", err)
	}
	return errors.Join(do(fd), unix.Close(fd))
}

func (w *Watcher) isScratch(fd int) (bool, error) {
	path, err := os.Readlink("/proc/self/fd/" + strconv.Itoa(fd))
	folder, isBelow := strings.CutPrefix(path, w.cfg.Disk)
	return isBelow && w.cfg.IsScratch(folder), err
}

func clearFlag(fd int) error {
	_, err := setFlag(fd, false)
	return err
}

func setFlag(fd int, on bool) (changed bool, err error) {
	flags, err := unix.IoctlGetUint32(fd, unix.FS_IOC_GETFLAGS)
	if err != nil || (flags&dirsyncFlag != 0) == on {
		return false, os.NewSyscallError("read a folder's flags", err)
	}
	return true, os.NewSyscallError("set a folder's flags", unix.IoctlSetPointerInt(fd, unix.FS_IOC_SETFLAGS, int(flags^dirsyncFlag)))
}
