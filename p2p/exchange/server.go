package exchange

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
)

// Source supplies the data that the bulk server sends.
type Source interface {
	// Describe sends the root block, its signature, and so on down to the last interior node. send
	// does not keep data. Describe returns the DAG's entries in order, or nil if it stopped early
	// at a missing block.
	Describe(ctx context.Context, root cid.Cid, send func(data []byte) error) (entries []cid.Cid, err error)
	// Have returns the bitmap of an entry's leaves, or nil for an unknown entry.
	Have(ctx context.Context, entry cid.Cid) ([]byte, error)
	// Leaves sends count leaves of an entry in order, from first on. A missing leaf is sent as nil.
	Leaves(ctx context.Context, entry cid.Cid, first, count int, send func(data []byte) error) error
}

// serveStream answers the requests of one stream until the peer closes it.
func (e *Exchange) serveStream(ctx context.Context, s network.Stream) {
	from := s.Conn().RemotePeer()
	refuse := func() { _ = s.ResetWithError(network.StreamResourceLimitExceeded) } // the peer waits, and tries again
	place := e.streams.acquirePlace(from, refuse)
	if place == nil {
		e.cfg.Full(from, errFull)
		refuse()
		return
	}
	defer e.streams.releasePlace(place)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = s.Reset() })()

	err := e.answerRequests(ctx, s, from)
	if err == nil {
		err = s.Close()
	} else {
		_ = s.Reset()
	}
	if errors.Is(err, ErrProtocol) {
		e.cfg.Broke(from, err)
	}
	if err != nil && ctx.Err() == nil {
		e.log.Debug("bulk stream ended", "peer", from, "err", err)
	}
}

func (e *Exchange) answerRequests(ctx context.Context, s network.Stream, from peer.ID) error {
	out := &frameWriter{w: bufio.NewWriterSize(s, 64<<10), s: s}
	if e.cfg.Pace != nil {
		out.w.Reset(e.cfg.Pace(ctx, s))
	}
	in := bufio.NewReaderSize(s, 4<<10)
	buf := make([]byte, 0, 512)
	for {
		if in.Buffered() == 0 { // flush only when no request is waiting, to save writes
			if err := out.flush(); err != nil {
				return fmt.Errorf("write: %w", err)
			}
		}
		if err := s.SetReadDeadline(time.Now().Add(idleTime)); err != nil {
			return fmt.Errorf("set deadline: %w", err)
		}
		op, payload, err := readRequest(in, buf)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("request: %w", err)
		}
		switch op {
		case opDescribe:
			err = e.answerDescribe(ctx, payload, from, out)
		case opHave:
			err = e.answerHave(ctx, payload, from, out)
		case opRead:
			err = e.answerRead(ctx, payload, out)
		default:
			err = fmt.Errorf("%w: op %d", ErrProtocol, op)
		}
		if err != nil {
			return err
		}
	}
}

func (e *Exchange) answerDescribe(ctx context.Context, payload []byte, from peer.ID, out *frameWriter) error {
	root, rest, err := cutCID(payload)
	if err != nil || len(rest) != 0 {
		return errors.Join(ErrProtocol, err)
	}
	if !e.cfg.MayDescribe(ctx, from, root) {
		return out.writeFrame(nil)
	}
	entries, err := e.cfg.Source.Describe(ctx, root, out.writeFrame)
	if err != nil {
		return fmt.Errorf("describe %s: %w", root, err)
	}
	if err := out.writeFrame(nil); err != nil || entries == nil {
		return err
	}
	return e.sendHave(ctx, entries[:min(len(entries), maxEntries)], from, out)
}

func (e *Exchange) answerHave(ctx context.Context, payload []byte, from peer.ID, out *frameWriter) error {
	entries, err := decodeEntries(payload)
	if err != nil {
		return err
	}
	return e.sendHave(ctx, entries, from, out)
}

func (e *Exchange) sendHave(ctx context.Context, entries []cid.Cid, from peer.ID, out *frameWriter) (err error) {
	now := time.Now()
	bitmaps := make([][]byte, len(entries))
	size := 0
	known := false
	for i, c := range entries {
		if bitmaps[i], err = e.cfg.Source.Have(ctx, c); err != nil {
			return fmt.Errorf("have %s: %w", c, err)
		}
		if size += len(bitmaps[i]); size > maxHave/2 {
			return fmt.Errorf("have: bitmaps of more than %d bytes", maxHave/2)
		}
		known = known || bitmaps[i] != nil
	}
	var others []peer.AddrInfo
	for _, p := range e.recent.recordRequest(entries, from, now, known) {
		others = append(others, peer.AddrInfo{ID: p, Addrs: e.cfg.Host.Peerstore().Addrs(p)})
	}
	return out.writeFrame(encodeHave(bitmaps, others))
}

func (e *Exchange) answerRead(ctx context.Context, payload []byte, out *frameWriter) error {
	entry, first, count, err := decodeRead(payload)
	if err != nil {
		return err
	}
	sent := 0
	err = e.cfg.Source.Leaves(ctx, entry, first, count, func(data []byte) error {
		if data != nil {
			e.sent.Add(uint64(len(data)))
			e.leaves.Add(1)
		}
		sent++
		return out.writeFrame(data)
	})
	if err != nil {
		return fmt.Errorf("leaves of %s: %w", entry, err)
	}
	if sent != count {
		return fmt.Errorf("leaves of %s: source gave %d of %d", entry, sent, count)
	}
	return nil
}

// frameWriter writes length-prefixed frames. It fails if the client reads nothing for writeTime.
type frameWriter struct {
	w     *bufio.Writer
	s     network.Stream
	until time.Time // the stream's deadline
}

// extendDeadline skips small extensions, because each change of the deadline costs a timer.
func (f *frameWriter) extendDeadline() error {
	now := time.Now()
	if f.until.Sub(now) > writeTime*7/8 {
		return nil
	}
	f.until = now.Add(writeTime)
	if err := f.s.SetWriteDeadline(f.until); err != nil {
		return fmt.Errorf("set deadline: %w", err)
	}
	return nil
}

func (f *frameWriter) writeFrame(data []byte) error {
	if len(data) > maxHave {
		return fmt.Errorf("frame of %d bytes", len(data))
	}
	if err := f.extendDeadline(); err != nil {
		return err
	}
	var head [4]byte
	binary.BigEndian.PutUint32(head[:], uint32(len(data)))
	if _, err := f.w.Write(head[:]); err != nil {
		return err
	}
	_, err := f.w.Write(data)
	return err
}

func (f *frameWriter) flush() error {
	if err := f.extendDeadline(); err != nil {
		return err
	}
	return f.w.Flush()
}
