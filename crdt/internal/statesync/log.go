package statesync

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"runtime"
	"sync"

	"github.com/formthefog/formation/crdt/internal/state"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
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
	err := replaceFile(fsys, logName, []byte(logMagic))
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

// verifyChunk is how many statements one goroutine verifies at a time.
const verifyChunk = 128

// verifier verifies and decodes statements on all cores. It passes them to each in their original
// order, on the caller's goroutine.
type verifier struct {
	net  stmt.NetworkID
	each func(*stmt.Statement, *state.Decoded, error)

	chunk [][]byte
	busy  []chan []verified // results of the running chunks, oldest first
}

type verified struct {
	st   *stmt.Statement
	read *state.Decoded
	err  error
}

// add queues a statement, which must not change afterwards. It always returns nil; each gets the
// errors.
func (v *verifier) add(raw []byte) error {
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
				out[i].read = state.DecodeBody(out[i].st)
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
