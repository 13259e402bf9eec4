package exchange

import (
	"context"
	"errors"
	"fmt"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// Stream is an open bulk stream; Exchange.Bulk documents its methods. It is an alias of an
// interface literal, so that consumers can declare an identical type.
type Stream = interface {
	Describe(ctx context.Context, root cid.Cid, recv func(data []byte) (last bool, err error)) (bitmaps [][]byte, others []peer.ID, err error)
	Have(ctx context.Context, entries []cid.Cid) (bitmaps [][]byte, others []peer.ID, err error)
	Read(ctx context.Context, next func(ctx context.Context) (entry cid.Cid, first, count int, ok bool), room func() []byte, recv func(data []byte) error) error
	Close() error
}

// Bulk opens a bulk stream to a peer, and dials it if necessary. Call the stream's methods one at a
// time. After any error, including a cancelled ctx, only Close may be called.
//
//   - Describe passes each non-leaf block of a DAG to recv, in the server's order. It then returns
//     the result of Have for the DAG's entries, which saves a round trip.
//   - Have returns one bitmap for each entry, nil for an entry that the peer does not know. It also
//     returns the peers that recently asked for the same entries.
//   - Read pipelines requests for runs of leaves. It calls next from another goroutine; next may
//     block until its ctx ends. room returns a buffer of exactly the next leaf's size. recv gets
//     the filled buffers in request order, or nil for a leaf that the peer lacks.
func (e *Exchange) Bulk(ctx context.Context, from peer.ID) (Stream, error) {
	if !e.Running() {
		return nil, ErrNotRunning
	}
	if err := e.ensureConnected(ctx, from); err != nil {
		return nil, fmt.Errorf("bulk: connect %s: %w", from, err)
	}
	s, err := e.cfg.Host.NewStream(ctx, from, BulkProtocol(e.cfg.Network))
	if err != nil {
		return nil, fmt.Errorf("bulk: stream to %s: %w", from, err)
	}
	return &stream{e: e, s: s, r: stallReader{s: s, stall: e.cfg.Stall}}, nil
}

type stream struct {
	e *Exchange
	s network.Stream
	r stallReader
}

func (st *stream) Close() error { return st.s.Reset() }

// reportIfViolation reports the peer if err is ErrProtocol. It returns err.
func (st *stream) reportIfViolation(err error) error {
	if errors.Is(err, ErrProtocol) {
		st.e.cfg.Broke(st.s.Conn().RemotePeer(), err)
	}
	return err
}

// resetOnCancel resets the stream when ctx ends, so that no read or write outlives ctx.
func (st *stream) resetOnCancel(ctx context.Context) (stop func() bool) {
	return context.AfterFunc(ctx, func() { _ = st.s.Reset() })
}

func (st *stream) sendRequest(op byte, payload []byte) error {
	_, err := st.s.Write(appendRequest(nil, op, payload))
	return err
}

func (st *stream) Describe(ctx context.Context, root cid.Cid, recv func([]byte) (bool, error)) (bitmaps [][]byte, others []peer.ID, err error) {
	defer st.resetOnCancel(ctx)()
	defer func() { err = st.reportIfViolation(err) }()
	if err := st.sendRequest(opDescribe, appendCID(nil, root)); err != nil {
		return nil, nil, fmt.Errorf("describe: %w", err)
	}
	var buf []byte
	for range maxNodes {
		n, err := st.r.nextFrameSize()
		if err != nil {
			return nil, nil, fmt.Errorf("describe: %w", err)
		}
		if n == 0 { // the peer has no more blocks
			return nil, nil, nil
		}
		if n > maxFrame {
			return nil, nil, fmt.Errorf("%w: frame of %d bytes", ErrProtocol, n)
		}
		if uint32(cap(buf)) < n {
			buf = make([]byte, n)
		}
		if err := st.r.fillBuffer(buf[:n]); err != nil {
			return nil, nil, fmt.Errorf("describe: %w", err)
		}
		last, err := recv(buf[:n])
		if err != nil {
			return nil, nil, err
		}
		if last {
			return st.finishDescribe()
		}
	}
	return nil, nil, fmt.Errorf("%w: too many blocks in one response", ErrProtocol)
}

// finishDescribe reads what follows the last block: an empty frame, then the server's bitmaps.
func (st *stream) finishDescribe() ([][]byte, []peer.ID, error) {
	n, err := st.r.nextFrameSize()
	if err != nil {
		return nil, nil, fmt.Errorf("describe: %w", err)
	}
	if n != 0 {
		return nil, nil, fmt.Errorf("%w: unexpected block after the last node", ErrProtocol)
	}
	return st.receiveHave(maxEntries)
}

func (st *stream) Have(ctx context.Context, entries []cid.Cid) (bitmaps [][]byte, others []peer.ID, err error) {
	if len(entries) == 0 || len(entries) > maxEntries {
		return nil, nil, fmt.Errorf("have: %d entries, at most %d", len(entries), maxEntries)
	}
	defer st.resetOnCancel(ctx)()
	if err := st.sendRequest(opHave, encodeEntries(entries)); err != nil {
		return nil, nil, fmt.Errorf("have: %w", err)
	}
	bitmaps, others, err = st.receiveHave(len(entries))
	return bitmaps, others, st.reportIfViolation(err)
}

func (st *stream) receiveHave(entries int) ([][]byte, []peer.ID, error) {
	n, err := st.r.nextFrameSize()
	if err != nil {
		return nil, nil, fmt.Errorf("have: %w", err)
	}
	if n > maxHave {
		return nil, nil, fmt.Errorf("%w: have answer of %d bytes", ErrProtocol, n)
	}
	raw := make([]byte, n)
	if err := st.r.fillBuffer(raw); err != nil {
		return nil, nil, fmt.Errorf("have: %w", err)
	}
	bitmaps, infos, err := decodeHave(raw, entries)
	if err != nil {
		return nil, nil, err
	}
	var others []peer.ID
	for _, o := range infos {
		if o.ID == st.e.cfg.Host.ID() {
			continue
		}
		st.e.rememberAddrs(o)
		others = append(others, o.ID)
	}
	return bitmaps, others, nil
}

func (st *stream) Read(ctx context.Context, next func(context.Context) (cid.Cid, int, int, bool), room func() []byte, recv func([]byte) error) error {
	group, ctx := errgroup.WithContext(ctx)
	defer st.resetOnCancel(ctx)()
	pending := make(chan int, maxPending)
	group.Go(panics.Contained(panics.Stream, func() error {
		defer close(pending)
		for {
			entry, first, count, ok := next(ctx)
			if !ok {
				return nil
			}
			if count < 1 || count > maxRun {
				return fmt.Errorf("read: run of %d leaves, at most %d", count, maxRun)
			}
			// Count the run first, so that the reader expects all that the server may send.
			if !wakeup.Put(ctx, pending, count) {
				return ctx.Err()
			}
			if err := st.sendRequest(opRead, encodeRead(entry, first, count)); err != nil {
				return fmt.Errorf("read: %w", err)
			}
		}
	}))
	group.Go(panics.Contained(panics.Stream, func() error {
		for count := range pending {
			for range count {
				if err := st.receiveLeaf(room, recv); err != nil {
					return err
				}
			}
		}
		return nil
	}))
	return st.reportIfViolation(group.Wait())
}

func (st *stream) receiveLeaf(room func() []byte, recv func([]byte) error) error {
	n, err := st.r.nextFrameSize()
	if err != nil {
		return fmt.Errorf("read: %w", err)
	}
	buf := room()
	if n == 0 {
		return recv(nil)
	}
	if buf == nil { // the download has ended, which is not the peer's fault
		return context.Canceled
	}
	if int(n) != len(buf) {
		return fmt.Errorf("%w: leaf of %d bytes where %d were declared", ErrProtocol, n, len(buf))
	}
	if err := st.r.fillBuffer(buf); err != nil {
		return fmt.Errorf("read: %w", err)
	}
	return recv(buf)
}
