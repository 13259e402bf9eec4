package crdt

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"sync"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

const (
	logName   = "state.log"
	epochName = "epoch"
	// cutName keeps up to maxCut bytes of the tail that was last cut off the log.
	cutName = "state.log.cut"
	maxCut  = 16 << 20
	// logMagic starts every log. A new log format needs a new value.
	logMagic    = "formation/log/1\n"
	frameHeader = 8 // length and CRC-32C, both little endian uint32
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// errLogFailed means that a write or sync failed. Nothing can be acknowledged until the log is
// reopened.
var errLogFailed = errors.New("crdt: the state log has failed")

var errForeignLog = errors.New("crdt: the state log is of another version, or its header is damaged; " +
	"run the version that wrote it, or move the file away so that peers restore the state")

// Recovery is the condition in which a Replica found its log.
type Recovery int

// With LogCut and LogAbsent, acknowledged statements may have been lost.
const (
	LogWhole  Recovery = iota // read to its end
	LogCut                    // damaged, and cut at the first bad frame
	LogAbsent                 // missing, or with an incomplete header
)

func (r Recovery) String() string { return [...]string{"whole", "cut", "absent"}[r] }

// stateLog is an append-only file of frames: length, CRC-32C, raw statement. Reading stops at the
// first damaged frame. The rest is cut off, without any attempt to repair it.
type stateLog struct {
	fsys fileSystem

	mu     sync.Mutex // guards all below
	f      file
	size   int64 // bytes of complete frames
	failed error

	syncMu sync.Mutex // one sync at a time; taken before mu
	synced int64      // guarded by mu
}

func appendFrame(b, raw []byte) []byte {
	b = binary.LittleEndian.AppendUint32(b, uint32(len(raw)))
	b = binary.LittleEndian.AppendUint32(b, crc32.Checksum(raw, castagnoli))
	return append(b, raw...)
}

// readFrames calls each for every intact frame of r. good is the size of the magic and those
// frames, or 0 if the magic is incomplete. cut is the damage at which reading stopped, if any.
func readFrames(r io.Reader, each func(raw []byte) error) (good int64, cut error, err error) {
	br := bufio.NewReaderSize(r, 1<<16)
	magic := make([]byte, len(logMagic))
	if _, err := io.ReadFull(br, magic); errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return 0, nil, nil
	} else if err != nil {
		return 0, nil, err
	}
	if string(magic) != logMagic {
		return 0, nil, fmt.Errorf("%w (it begins with %q, not %q)", errForeignLog, magic, logMagic)
	}
	good = int64(len(logMagic))
	for {
		var h [frameHeader]byte
		switch _, err := io.ReadFull(br, h[:]); {
		case err == nil:
		case errors.Is(err, io.EOF):
			return good, nil, nil
		case errors.Is(err, io.ErrUnexpectedEOF):
			return good, fmt.Errorf("frame header: %w", err), nil
		default: // a read error does not mean that the log is damaged
			return good, nil, fmt.Errorf("read log: %w", err)
		}
		n := binary.LittleEndian.Uint32(h[:4])
		// A file that was extended just before a crash reads as zeros.
		if n == 0 || n > stmt.MaxStatement {
			return good, fmt.Errorf("frame of %d bytes", n), nil
		}
		raw := make([]byte, n)
		switch _, err := io.ReadFull(br, raw); {
		case err == nil:
		case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
			return good, fmt.Errorf("frame: %w", err), nil
		default:
			return good, nil, fmt.Errorf("read log: %w", err)
		}
		if crc32.Checksum(raw, castagnoli) != binary.LittleEndian.Uint32(h[4:]) {
			return good, errors.New("frame checksum"), nil
		}
		if err := each(raw); err != nil {
			return good, nil, err
		}
		good += frameHeader + int64(n)
	}
}

// openLog reads the log and prepares it for appending. If the log is damaged or missing, openLog
// calls lost before it changes the file, and fails if lost fails.
func openLog(fsys fileSystem, each func(raw []byte) error, lost func(Recovery, error) error) (*stateLog, error) {
	f, err := fsys.Open(logName, false)
	if err != nil {
		return nil, fmt.Errorf("open log: %w", err)
	}
	good, cut, err := readFrames(f, each)
	switch {
	case err != nil:
	case good == 0:
		if err = lost(LogAbsent, nil); err == nil {
			good = int64(len(logMagic))
			f, err = createLog(fsys, f)
		}
	case cut != nil:
		if err = lost(LogCut, errors.Join(cut, saveCutTail(fsys, good))); err == nil {
			err = f.Truncate(good)
		}
	}
	if err == nil {
		err = errors.Join(f.Sync(), fsys.SyncDir())
	}
	if err != nil {
		return nil, fmt.Errorf("open log: %w", errors.Join(err, f.Close()))
	}
	return &stateLog{fsys: fsys, f: f, size: good, synced: good}, nil
}

// createLog replaces old with an empty log atomically. A partial header after a crash would look
// like the log of another version.
func createLog(fsys fileSystem, old file) (file, error) {
	err := writeAtomic(fsys, logName, func(w io.Writer) error {
		_, err := io.WriteString(w, logMagic)
		return err
	})
	if err != nil {
		return old, err
	}
	f, err := fsys.Open(logName, false)
	if err != nil {
		return old, err
	}
	return f, old.Close()
}

// saveCutTail copies the tail that is about to be cut off, for later inspection.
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
	n := int64(len(logMagic))
	for _, raw := range raws {
		n += frameHeader + int64(len(raw))
	}
	return n
}

// logSize is the framedSize of all statements of the index, without listing them.
func (x *index) logSize() int64 {
	n := int64(len(logMagic))
	for _, it := range x.items {
		for _, raw := range it.raws {
			n += frameHeader + int64(len(raw))
		}
	}
	return n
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
	err := l.syncAll()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failed = errors.Join(errLogFailed, errors.New("closed"))
	return errors.Join(err, l.f.Close())
}

const (
	compactAbove  = 1 << 20 // a log of fewer bytes is never compacted
	compactFactor = 3       // a log that has grown by this factor is compacted at once
	// A log that has grown by compactSlack percent is compacted after compactEvery, so that an idle
	// node's log does not stay at three times its size.
	compactSlack = 25
	compactEvery = 10 * time.Minute
	// maxBacklog is the most bytes that wait for the disk. Beyond it, the log is rewritten from the
	// state instead.
	maxBacklog = 1 << 20
	// retryRewrite is the delay before a failed rewrite is retried.
	retryRewrite = 5 * time.Second
)

// errBehind means that the state has statements that could not be written to the log.
var errBehind = errors.New("crdt: the state log is behind")

// backlog is the statements that are in the state but not yet in the log. Nothing may be
// acknowledged until they are written, because later statements may depend on them.
type backlog struct {
	raws    [][]byte
	size    int
	failing bool      // the last append failed
	rewrite bool      // it exceeded maxBacklog, so the log must be rewritten
	retry   time.Time // the earliest time for the next rewrite
}

func (b *backlog) add(raw []byte) {
	if b.rewrite {
		return
	}
	b.raws, b.size = append(b.raws, raw), b.size+len(raw)
	if b.size > maxBacklog {
		b.raws, b.size, b.rewrite = nil, 0, true
	}
}

// logAccepted appends the newly accepted statements to the log and notifies the watchers. While the
// disk fails, the statements wait for the next commit or tick. The caller holds mu.
func (r *Replica) logAccepted() (news []*stmt.Statement) {
	news = r.state.takeNews()
	if len(news) > 0 {
		r.stats.applied.Add(uint64(len(news)))
		r.notifyWatchers()
	}
	r.collectOmissions()
	r.collectEquivocations()
	for _, st := range news {
		r.backlog.add(st.Raw)
	}
	if !r.backlog.failing {
		_, _ = r.writeBacklog() // writeBacklog logs the error; nothing is acknowledged here
	}
	return news
}

// notifyWatchers announces a new View. The caller holds mu.
func (r *Replica) notifyWatchers() {
	close(r.changed)
	r.changed = make(chan struct{})
}

// writeBacklog appends the backlog and returns the position to sync to. The caller holds mu.
func (r *Replica) writeBacklog() (pos int64, err error) {
	b := &r.backlog
	if b.rewrite {
		return 0, errBehind
	}
	pos, err = r.log.appendStatements(b.raws...)
	if err == nil {
		b.raws, b.size = nil, 0
	}
	switch {
	case err != nil && !b.failing:
		r.cfg.Logger.Error("the state log cannot be written", "err", err)
	case err == nil && b.failing:
		r.cfg.Logger.Info("the state log can be written again")
	}
	b.failing = err != nil
	return pos, err
}

// flushLog syncs the statements of peers to disk, and compacts the log if that is due. An error
// means that the log has failed.
func (r *Replica) flushLog() error {
	r.mu.Lock()
	if r.backlog.failing && !r.backlog.rewrite {
		_, _ = r.writeBacklog() // writeBacklog logs the error; the next tick retries
	}
	r.mu.Unlock()
	if err := r.log.syncAll(); err != nil {
		return err
	}
	return r.compactIfDue(time.Now())
}

// compactIfDue rewrites the log from the state. A full disk is not an error while the old log is
// intact.
func (r *Replica) compactIfDue(now time.Time) error {
	size := r.log.sizeBytes()
	r.mu.Lock()
	defer r.mu.Unlock()
	b := &r.backlog
	if r.liveSize == 0 && size >= compactAbove { // computed at the first tick, to keep Open fast
		r.liveSize = r.state.currentIndex().logSize()
	}
	if most := r.maxLogSize(now); (!b.rewrite && size < max(compactAbove, most)) || now.Before(b.retry) {
		return nil
	}
	err := r.log.rewriteWith(r.state.currentIndex().rawStatements())
	if errors.Is(err, errNotReplaced) {
		b.retry = now.Add(retryRewrite)
		r.cfg.Logger.Warn("the state log cannot be compacted", "err", err)
		return nil
	}
	if err != nil {
		return err
	}
	r.liveSize, r.compacted = r.log.sizeBytes(), now
	r.backlog = backlog{} // the new log includes it
	return nil
}

// maxLogSize returns the size at which the log is compacted. The caller holds mu.
func (r *Replica) maxLogSize(now time.Time) int64 {
	if now.Sub(r.compacted) < compactEvery {
		return compactFactor * r.liveSize
	}
	return r.liveSize + r.liveSize*compactSlack/100
}
