package statesync

import (
	"errors"
	"fmt"
)

// extentName is the file with the log's extent.
const extentName = "extent"

// extent is what a node knew about its log while the log was whole. Without it, a log that has lost its end would
// look like a shorter one, or like a write that a crash has torn.
type extent struct {
	Synced   int64 `cbor:"synced"` // at least so many bytes of the log are durable
	HasPeers bool  `cbor:"peers"`  // the log names other nodes
}

// loadExtent returns the zero extent, which claims nothing, if the file is missing or damaged.
func loadExtent(fsys fileSystem) (e extent, err error) {
	b, err := readSmall(fsys, extentName, 64)
	if err != nil {
		return e, fmt.Errorf("read %s: %w", extentName, err)
	}
	if unmarshalChecked(extentName, b, &e) != nil {
		return extent{}, nil
	}
	return e, nil
}

// raiseExtent records how much of the log is durable. It does not wait for the disk, because an older extent stays true.
func (l *stateLog) raiseExtent(hasPeers bool) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := extent{l.synced, hasPeers}
	if now == l.extent || l.failed != nil {
		return nil
	}
	b, err := encodeChecked(now)
	if err != nil {
		return err
	}
	f, err := l.fsys.Open(extentName, true)
	if err != nil {
		return err
	}
	l.extent = now // after a failure, the next change tries again
	_, err = f.Write(b)
	return errors.Join(err, f.Close())
}

// resetExtent durably withdraws the claim about the log's size. Call it before the log can become shorter.
func (l *stateLog) resetExtent() error {
	l.extent.Synced = 0
	b, err := encodeChecked(l.extent)
	if err != nil {
		return err
	}
	return replaceFile(l.fsys, extentName, b)
}

// saveExtent records the log's extent. The caller holds mu.
func (r *Replica) saveExtent() {
	if err := r.log.raiseExtent(r.state.KnowsOtherNodes(r.key)); err != nil {
		r.cfg.Logger.Warn("cannot record the size of the state log", "err", err)
	}
}
