package statesync

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"runtime"
	"sync"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

const (
	logName   = "state.log"
	epochName = "epoch"
	// cutName keeps up to maxCut bytes of the log that was last repaired, from its first damage on.
	cutName = "state.log.cut"
	maxCut  = 16 << 20
)

// errLogFailed means that a write or sync failed. Nothing can be acknowledged until the log is
// reopened.
var errLogFailed = errors.New("crdt: the state log has failed")

// Recovery is the condition in which a Replica found its log.
type Recovery int

// With LogCut and LogAbsent, acknowledged statements may have been lost.
const (
	LogWhole    Recovery = iota // read to its end
	LogCut                      // damaged; the frames that could not be read were removed
	LogAbsent                   // missing, or with nothing that can be read
	LogRepaired                 // damaged, but every frame was recovered
)

func (r Recovery) String() string { return [...]string{"whole", "cut", "absent", "repaired"}[r] }

// stateLog is an append-only file of frames: length, CRC-32C, raw statement. Damage costs only the
// frames that it has hit.
type stateLog struct {
	fsys fileSystem

	mu     sync.Mutex // protects all below
	f      file
	size   int64 // bytes of complete frames
	failed error
	extent extent // as last written

	syncMu sync.Mutex // one sync at a time; taken before mu
	synced int64      // protected by mu
}

// logDamage describes a log that is not whole.
type logDamage struct {
	how      Recovery
	cause    error
	isTorn   bool // only a write that was never synced is affected, as after any crash
	hadPeers bool // the whole log named other nodes
}

// judgeLog compares a log with its recorded extent.
func judgeLog(s logScan, e extent) logDamage {
	d := logDamage{cause: s.damage, hadPeers: e.HasPeers}
	switch {
	case !s.hasHeader && s.frames == 0:
		d.how = LogAbsent
	case s.end < e.Synced:
		d.how, d.cause = LogCut, cmp.Or(s.damage, fmt.Errorf("the file has %d of the %d bytes that were written", s.size, e.Synced))
	case s.skipped > 0:
		d.how = LogCut
	case s.end < s.size:
		d.how, d.isTorn = LogCut, true
	case s.damage != nil:
		d.how = LogRepaired
	}
	return d
}

// openLog reads the log, repairs it, and prepares it for appending. If the log is damaged or missing,
// openLog calls damaged before it changes the file, and fails if damaged fails.
func openLog(fsys fileSystem, each func(offset int64, raw []byte) error, damaged func(logDamage) error) (_ *stateLog, err error) {
	l := &stateLog{fsys: fsys}
	if l.extent, err = loadExtent(fsys); err != nil {
		return nil, err
	}
	if l.f, err = fsys.Open(logName, false); err != nil {
		return nil, fmt.Errorf("open log: %w", err)
	}
	scan, err := readFrames(l.f, each)
	if err == nil {
		err = l.repair(scan, damaged)
	}
	if err == nil {
		err = errors.Join(l.f.Sync(), fsys.SyncDir())
	}
	if err != nil {
		return nil, fmt.Errorf("open log: %w", errors.Join(err, l.f.Close()))
	}
	l.synced = l.size
	return l, nil
}

// repair leaves a log with only the frames that scan has read.
func (l *stateLog) repair(scan logScan, damaged func(logDamage) error) error {
	l.size = scan.end
	d := judgeLog(scan, l.extent)
	if d.how == LogWhole {
		return nil
	}
	if scan.damage != nil {
		d.cause = errors.Join(d.cause, saveCutTail(l.fsys, scan.good))
	}
	if err := damaged(d); err != nil {
		return err
	}
	if d.isTorn && scan.good == scan.end { // this works on a full disk too
		return l.f.Truncate(scan.end)
	}
	f, err := l.fsys.Open(logName, false)
	if err != nil {
		return err
	}
	var raws [][]byte
	_, err = readFrames(f, func(_ int64, raw []byte) error {
		raws = append(raws, raw)
		return nil
	})
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	return l.rewriteWith(raws)
}

// saveCutTail copies the log from its first damage on, for later inspection.
func saveCutTail(fsys fileSystem, good int64) error {
	f, err := fsys.Open(logName, false)
	if err != nil {
		return fmt.Errorf("save the damaged end of the log: %w", err)
	}
	_, err = io.CopyN(io.Discard, f, good)
	if err == nil {
		err = writeAtomic(fsys, cutName, func(w io.Writer) error {
			_, err := io.Copy(w, io.LimitReader(f, maxCut))
			return err
		})
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("save the damaged end of the log: %w", err)
	}
	return nil
}

// appendStatements writes statements without syncing, and returns the position to sync to.
func (l *stateLog) appendStatements(raws ...[]byte) (int64, error) {
	var b []byte
	for _, raw := range raws {
		b = appendFrame(b, raw)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failed != nil {
		return 0, l.failed
	}
	if len(b) == 0 {
		return l.size, nil
	}
	if n, err := l.f.Write(b); err != nil || n < len(b) {
		if err == nil {
			err = io.ErrShortWrite
		}
		// Remove the partial write, or it would hide all later frames.
		if terr := l.f.Truncate(l.size); terr != nil {
			l.failed = fmt.Errorf("%w: %w", errLogFailed, terr)
		}
		return 0, fmt.Errorf("append to log: %w", err)
	}
	l.size += int64(len(b))
	return l.size, nil
}

// syncTo returns when everything before pos is on disk. Concurrent callers share one sync.
func (l *stateLog) syncTo(pos int64) error {
	l.syncMu.Lock()
	defer l.syncMu.Unlock()
	l.mu.Lock()
	f, size, synced, failed := l.f, l.size, l.synced, l.failed
	l.mu.Unlock()
	if failed != nil {
		return failed
	}
	if synced >= pos {
		return nil
	}
	err := f.Sync()
	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil {
		// After a failed fsync the kernel may drop the pages and report
		// success the next time: never trust this file again.
		l.failed = fmt.Errorf("%w: %w", errLogFailed, err)
		return fmt.Errorf("sync log: %w", err)
	}
	l.synced = max(l.synced, size)
	return nil
}

func (l *stateLog) syncAll() error {
	l.mu.Lock()
	size := l.size
	l.mu.Unlock()
	return l.syncTo(size)
}

func (l *stateLog) sizeBytes() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.size
}

// framedSize returns the size of a log that contains only raws.
func framedSize(raws [][]byte) int64 {
	return int64(len(logMagic)) + lists.Sum(raws, func(raw []byte) int64 { return frameHeader + int64(len(raw)) })
}

// rewriteWith replaces the log with one that contains only raws. Earlier positions count as synced
// afterwards. After an error that wraps errNotReplaced, the old log is intact and still in use.
func (l *stateLog) rewriteWith(raws [][]byte) error {
	l.syncMu.Lock()
	defer l.syncMu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failed != nil {
		return l.failed
	}
	if err := l.resetExtent(); err != nil {
		return fmt.Errorf("compact log: %w: %w", errNotReplaced, err)
	}
	err := writeAtomic(l.fsys, logName, func(w io.Writer) error {
		bw := bufio.NewWriterSize(w, 1<<16)
		if _, err := bw.WriteString(logMagic); err != nil {
			return err
		}
		var b []byte
		for _, raw := range raws {
			b = appendFrame(b[:0], raw)
			if _, err := bw.Write(b); err != nil {
				return err
			}
		}
		return bw.Flush()
	})
	if errors.Is(err, errNotReplaced) {
		return fmt.Errorf("compact log: %w", err)
	}
	if err != nil {
		// It is unknown which file has the log's name; only reopening can tell.
		l.failed = fmt.Errorf("%w: compact: %w", errLogFailed, err)
		return l.failed
	}
	f, err := l.fsys.Open(logName, false)
	if err != nil {
		l.failed = fmt.Errorf("%w: compact: %w", errLogFailed, err)
		return l.failed
	}
	_ = l.f.Close() // the old file is obsolete
	l.f, l.size, l.synced = f, framedSize(raws), framedSize(raws)
	return nil
}

func (l *stateLog) close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failed = errors.Join(errLogFailed, errors.New("closed"))
	return l.f.Close()
}

// verifyChunk is how many statements one goroutine verifies at a time.
const verifyChunk = 128

// verifier verifies and decodes statements on all cores. It passes them to each in their original
// order, on the caller's goroutine.
type verifier struct {
	net  stmt.NetworkID
	each func(*stmt.Statement, *crdt.Decoded, error)

	chunk [][]byte
	busy  []chan []verified // results of the running chunks, oldest first
}

type verified struct {
	st   *stmt.Statement
	read *crdt.Decoded
	err  error
}

// add queues a statement, which must not change afterwards. It always returns nil; each gets the
// errors.
func (v *verifier) add(_ int64, raw []byte) error {
	if v.chunk = append(v.chunk, raw); len(v.chunk) == verifyChunk {
		v.startChunk()
		if len(v.busy) > 2*runtime.GOMAXPROCS(0) {
			v.deliverOldest()
		}
	}
	return nil
}

// deliverAll waits for all queued statements and delivers them.
func (v *verifier) deliverAll() {
	v.startChunk()
	for len(v.busy) > 0 {
		v.deliverOldest()
	}
}

func (v *verifier) startChunk() {
	if len(v.chunk) == 0 {
		return
	}
	chunk, done := v.chunk, make(chan []verified, 1)
	go func() {
		out := make([]verified, len(chunk))
		for i, raw := range chunk {
			if out[i].st, out[i].err = stmt.Verify(raw, v.net); out[i].err == nil {
				out[i].read = crdt.DecodeBody(out[i].st)
			}
		}
		done <- out
	}()
	v.chunk, v.busy = nil, append(v.busy, done)
}

func (v *verifier) deliverOldest() {
	for _, r := range <-v.busy[0] {
		v.each(r.st, r.read, r.err)
	}
	v.busy = v.busy[1:]
}
