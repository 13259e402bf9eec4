package statesync

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// Fate is the outcome for one statement when a log is replayed.
type Fate string

// The fates. Only FateBad means damage, because a replica verifies statements before it logs them.
const (
	FateHeld       Fate = "held"       // part of the state
	FateWaits      Fate = "waits"      // pending until its dependencies arrive
	FateSuperseded Fate = "superseded" // replaced or deleted by a later statement
	FateRefused    Fate = "refused"    // validly signed, but against this version's rules
	FateBad        Fate = "bad"        // not canonical, of another network or forged
)

// Found is one statement of a log.
type Found struct {
	Offset    int64 // of its frame
	Raw       []byte
	Statement *stmt.Statement // nil if Fate is FateBad and Raw cannot be decoded
	Fate      Fate
	Err       error // the reason for FateBad, FateRefused or FateWaits
}

// Audit summarises a log.
type Audit struct {
	Size       int64 // of the file
	Good       int64 // bytes before the first damaged frame
	Frames     int
	Damage     error      // the first damage, at Good; nil if there is none
	Unreadable int64      // bytes of frames that are missing or beyond repair
	Resync     bool       // state was lost, and no peer has restored it yet
	View       *crdt.View // the result of the replay
}

// AuditLog replays the log in dir and checks every signature. It then calls each for every frame that
// a Replica would keep, in order. It locks dir against a Replica and changes nothing.
//
// The error wraps fs.ErrNotExist if there is no log, and ErrInUse if dir is locked. AuditLog also
// fails on file system errors, on a log of another version, and with the error of each.
func AuditLog(dir string, network stmt.NetworkID, root stmt.Key, engine crdt.SpecEngine, each func(Found) error) (a Audit, err error) {
	lock, err := lockExisting(dir)
	if err != nil {
		return a, fmt.Errorf("audit: %w", err)
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	f, err := os.Open(filepath.Join(dir, logName))
	if err != nil {
		return a, fmt.Errorf("audit: %w", err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return a, fmt.Errorf("audit: %w", err)
	}
	a.Size = info.Size()
	if marker, err := os.Stat(filepath.Join(dir, resyncName)); err == nil {
		a.Resync = marker.Size() > 0
	}
	s := crdt.Local{State: crdt.NewState(network, root, engine)}
	errs := map[int]error{} // by frame number
	scan, err := readFrames(f, func(_ int64, raw []byte) error {
		st, err := stmt.Verify(raw, network)
		if err == nil {
			err = s.Replay(st)
		}
		if err != nil {
			errs[a.Frames] = err
		}
		a.Frames++
		return nil
	})
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		return a, fmt.Errorf("audit: %w", err)
	}
	written, err := peekExtent(dir)
	if err != nil {
		return a, fmt.Errorf("audit: %w", err)
	}
	a.Good, a.Damage, a.Unreadable = scan.good, judgeLog(scan, written).cause, scan.skipped+max(a.Size, written.Synced)-scan.end
	if scan.size == 0 {
		a.Damage = errors.New("the header is incomplete")
	}
	a.View = s.View()
	waits := s.PendingIDs()
	seen := map[stmt.ID]bool{}
	n := 0
	_, err = readFrames(f, func(offset int64, raw []byte) error {
		found := Found{Offset: offset, Raw: raw, Err: errs[n]}
		found.Statement, _ = stmt.Peek(raw, network) // found.Err has the error
		found.Fate, found.Err = fateOf(s.State, found.Statement, found.Err, waits)
		if found.Fate == FateHeld && seen[found.Statement.ID] {
			found.Fate = FateSuperseded // a duplicate
		} else if found.Fate == FateHeld {
			seen[found.Statement.ID] = true
		}
		n++
		return each(found)
	})
	if err != nil {
		return a, fmt.Errorf("audit: %w", err)
	}
	return a, nil
}

// peekExtent is like loadExtent, but creates no file.
func peekExtent(dir string) (extent, error) {
	if _, err := os.Stat(filepath.Join(dir, extentName)); errors.Is(err, fs.ErrNotExist) {
		return extent{}, nil
	}
	return loadExtent(osDir(dir))
}

// fateOf classifies a statement by its error during the replay and by the final state.
func fateOf(s *crdt.State, st *stmt.Statement, err error, waits map[stmt.ID]bool) (Fate, error) {
	if st != nil {
		if s.Holds(st.ID) {
			return FateHeld, nil
		}
		if waits[st.ID] {
			return FateWaits, err
		}
	}
	switch {
	case err == nil, errors.Is(err, crdt.ErrStale), errors.Is(err, crdt.ErrPending), errors.Is(err, crdt.ErrNotMember):
		return FateSuperseded, nil
	case crdt.IsBenign(err):
		return FateRefused, err
	}
	return FateBad, err
}

// ErrInUse means that another process has locked the directory.
var ErrInUse = errors.New("in use by another process")

// lockExisting is like lockDir, but creates no lock file.
func lockExisting(dir string) (io.Closer, error) {
	f, err := os.Open(filepath.Join(dir, "lock"))
	if errors.Is(err, fs.ErrNotExist) {
		f, err = os.Open(dir) // no Replica has used dir
		if err != nil {
			return nil, err
		}
		return f, nil
	}
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(fmt.Errorf("%s is %w: %w", dir, ErrInUse, err), f.Close())
	}
	return f, nil
}
