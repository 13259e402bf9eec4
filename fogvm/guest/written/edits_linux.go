package written

import (
	"io/fs"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// A program can write to a copy of the pack's file, and then restore its size and time. It cannot restore the time of
// the inode's last change. A change of owner renews that time too, so the content decides.

// maxCompared limits the copies that one pass compares with the pack, so that a late chown -R does not make it read all.
const maxCompared = 1000

// mayBeEdited reports whether an entry seems a copy, although it has changed since record.Compared.
func (f files) mayBeEdited(e *entry) (bool, error) {
	if f.Compared == 0 || !e.Mode().IsRegular() || e.stat().Ctim.Nano() < f.Compared {
		return false, nil
	}
	return f.isCopy(e)
}

// noteEdit adds a seeming copy to record.Edited if its content is not the pack's.
func (f files) noteEdit(e *entry) error {
	theirs, err := f.pack.findDirectly(e.name)
	if theirs == nil {
		return err
	}
	isEqual, err := e.hasContentOf(theirs)
	if !isEqual && err == nil {
		f.Edited[e.name] = e.stat().Ino
	}
	return ignore(err, fs.ErrNotExist)
}

// readClock returns the time that a file would get now.
func readClock() (time.Time, error) {
	var now unix.Timespec
	err := unix.ClockGettime(unix.CLOCK_REALTIME_COARSE, &now)
	return time.Unix(now.Unix()), os.NewSyscallError("clock_gettime", err)
}
