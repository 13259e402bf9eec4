package disklog

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/internal/wakeup"
)

// hashWindow is the number of extents that the follower may hash ahead of the sender.
const hashWindow = 32

// sender is the sending end of a stream. One goroutine calls its methods.
type sender struct {
	ctx      context.Context
	cancel   context.CancelCauseFunc
	conn     io.ReadWriteCloser
	out      *bufio.Writer
	replies  chan frame
	done     chan struct{} // the receiving goroutine has ended
	lastSent time.Time
	block    []byte
	encoded  []byte

	began time.Time
	sent  atomic.Uint64
	heard atomic.Int64 // the time since began at which the last frame arrived
	wrote atomic.Int64 // the same for the last completed write
}

func newSender(ctx context.Context, conn io.ReadWriteCloser) *sender {
	s := &sender{conn: conn, replies: make(chan frame, 2*hashWindow), done: make(chan struct{}), began: time.Now(), block: make([]byte, blockSize)}
	s.ctx, s.cancel = context.WithCancelCause(ctx)
	s.out = bufio.NewWriterSize(s, blockSize)
	return s
}

// run calls send, and meanwhile receives. It closes the connection, and returns the first error.
func (s *sender) run(onAck func(rules.Position) error, send func() error) error {
	defer context.AfterFunc(s.ctx, func() { s.conn.Close() })()
	go func() {
		defer close(s.done)
		s.cancel(s.receive(onAck))
	}()
	err := send()
	s.cancel(err)
	s.conn.Close()
	<-s.done
	if err == nil {
		return nil
	}
	return context.Cause(s.ctx)
}

// refusal is the follower's reason for ending the stream.
type refusal struct {
	text  string
	known error
}

func (r refusal) Error() string { return r.text }
func (r refusal) Unwrap() error { return r.known }

func (s *sender) receive(onAck func(rules.Position) error) error {
	in := bufio.NewReader(s.conn)
	var buf []byte
	for {
		f, err := readFrame(in, &buf)
		if err != nil {
			return err
		}
		s.heard.Store(int64(time.Since(s.began)))
		switch f.kind {
		case kindAlive:
		case kindAck:
			if err := onAck(f.position()); err != nil {
				return err
			}
		case kindWelcome, kindReply:
			buf = nil
			if !wakeup.Put(s.ctx, s.replies, f) {
				return context.Cause(s.ctx)
			}
		case kindRefusal:
			r := refusal{text: clip.Printable(string(f.payload[:min(len(f.payload), 500)]))}
			if f.a > 0 && f.a <= uint64(len(refusals)) {
				r.known = refusals[f.a-1]
			}
			return r
		default:
			return errMalformed
		}
	}
}

// Write writes to the connection. After an error it lets the follower's reason arrive first.
func (s *sender) Write(p []byte) (int, error) {
	n, err := s.conn.Write(p)
	s.sent.Add(uint64(n))
	s.lastSent = time.Now()
	s.wrote.Store(int64(s.lastSent.Sub(s.began)))
	if err != nil {
		wakeup.WaitAtMost(heartbeat, s.done)
	}
	return n, err
}

func (s *sender) put(f frame) error {
	s.encoded = f.appendTo(s.encoded[:0])
	_, err := s.out.Write(s.encoded)
	return err
}

// keepAlive sends a heartbeat if one is due.
func (s *sender) keepAlive() error {
	if err := context.Cause(s.ctx); err != nil || time.Since(s.lastSent) < heartbeat {
		return err
	}
	if err := s.put(frame{kind: kindPing}); err != nil {
		return err
	}
	return s.out.Flush()
}

func (s *sender) nextReply() (frame, error) {
	select {
	case f := <-s.replies:
		return f, nil
	default:
	}
	if err := s.out.Flush(); err != nil {
		return frame{}, err
	}
	select {
	case f := <-s.replies:
		return f, nil
	case <-s.ctx.Done():
		return frame{}, context.Cause(s.ctx)
	}
}

func (s *sender) greet(h hello) (w welcome, err error) {
	h.Version = streamVersion
	if err := s.put(jsonFrame(kindHello, h)); err != nil {
		return w, err
	}
	f, err := s.nextReply()
	if err != nil {
		return w, err
	}
	if err := f.unmarshal(kindWelcome, &w); err != nil {
		return w, err
	}
	if len(w.History) > maxSpans {
		return w, errMalformed
	}
	return w, nil
}

// differences returns the request for all extents in which the follower may differ from a copy.
func (w welcome) differences(own shape, at rules.Position) (req listRequest, related bool) {
	if w.Whole {
		req.After, related = commonPosition(own.History, at, w.History, w.Position)
	}
	for disk := range Disks {
		req.WithData[disk] = !related || w.Changed[disk] || req.After.Before(later(own.Replaced[disk], w.Replaced[disk]))
	}
	return req, related
}

// collectExtents gathers the replies to a listRequest.
func collectExtents(next func() (frame, error), sizes [Disks]int64) (list []extent, err error) {
	for more := true; more; {
		f, err := next()
		if err != nil {
			return nil, err
		}
		if len(f.payload)%4 != 0 || int64(len(list)+len(f.payload)/4) > (sizes[0]+sizes[1])/extentSize+Disks {
			return nil, errMalformed
		}
		for p := f.payload; len(p) > 0; p = p[4:] {
			list = append(list, extent(order.Uint32(p)))
		}
		more = f.flag
	}
	return list, nil
}

// source is the copy that a follower is brought level with.
type source struct {
	shape shape
	files [Disks]File
	// written are the extents that have a bound after the common position.
	written   []extent
	loadBlock func(disk int, buf []byte, off, size int64) ([]byte, error)
	// begin is called before an extent is read, and returns its bound.
	begin func(x extent, remaining int) rules.Position
	// pace is called with the bytes of content that were sent.
	pace func(n int) error
}

// level sends the shape, and each block that differs in the extents that either side names.
func (s *sender) level(src source, req listRequest) error {
	if err := errors.Join(s.put(jsonFrame(kindShape, src.shape)), s.put(jsonFrame(kindList, req))); err != nil {
		return err
	}
	list, err := collectExtents(s.nextReply, src.shape.Sizes)
	if err != nil {
		return err
	}
	if list, err = withData(append(list, src.written...), src.files, src.shape.Sizes, req.WithData); err != nil {
		return err
	}
	asked := 0
	for i, x := range list {
		if asked <= i+hashWindow/2 {
			for ; asked < min(len(list), i+hashWindow); asked++ {
				if err := s.put(frame{kind: kindHash, disk: list[asked].disk(), a: uint64(list[asked].offset())}); err != nil {
					return err
				}
			}
			if err := s.out.Flush(); err != nil {
				return err
			}
		}
		reply, err := s.nextReply()
		if err != nil {
			return err
		}
		if err := s.levelExtent(src, x, src.begin(x, len(list)-i), reply.payload); err != nil {
			return err
		}
	}
	return nil
}

func (s *sender) levelExtent(src source, x extent, bound rules.Position, hashes []byte) error {
	size := src.shape.Sizes[x.disk()]
	for i, off := 0, x.offset(); i < blocksPerExtent && off < size; i, off = i+1, off+blockSize {
		if err := s.keepAlive(); err != nil {
			return err
		}
		block, err := src.loadBlock(x.disk(), s.block, off, size)
		if err != nil {
			return err
		}
		theirs := hashIn(hashes, i)
		if (theirs != blockHash{} || block == nil) && theirs == hashBlock(block) {
			continue
		}
		if block == nil {
			block = zeros[:]
		}
		s.encoded = appendContent(s.encoded[:0], x.disk(), block[:min(blockSize, size-off)], off, true)
		n, err := s.out.Write(s.encoded)
		if err != nil {
			return err
		}
		if err := src.pace(n); err != nil {
			return err
		}
	}
	// Also if nothing differs: a third copy may have stopped between a change and its reversal.
	return s.put(frame{kind: kindBound, disk: x.disk(), a: uint64(x.offset()), payload: appendPosition(nil, bound)})
}

// Give brings a follower level with this copy, which is sealed with e, for a takeover. The follower ends
// at the start of e, with this copy's label and history. Give sends only differences, and closes conn.
func (c *Copy) Give(ctx context.Context, conn io.ReadWriteCloser, e rules.Epoch) error {
	defer conn.Close()
	ctx, err := c.begin(ctx)
	if err != nil {
		return err
	}
	defer c.end()
	m, start := c.now, rules.Position{Epoch: e}
	switch {
	case m.SealedAt > e:
		return ErrSealed
	case !m.Whole:
		return ErrNotWhole
	case m.SealedAt < e || start.Before(m.Upper):
		return fmt.Errorf("the copy is not sealed for a takeover in epoch %d", e)
	}
	o, err := c.newOverlay()
	if err != nil {
		return err
	}
	own := m.shape
	for disk, changed := range m.Changed {
		if changed {
			own.Replaced[disk] = start
		}
	}
	s, acked := newSender(ctx, conn), make(chan struct{}, 1)
	onAck := func(p rules.Position) error {
		if p != start {
			return errMalformed
		}
		wakeup.Send(acked)
		return nil
	}
	return s.run(onAck, func() error {
		w, err := s.greet(hello{Origin: m.Origin, Epoch: e, Give: true})
		if err != nil {
			return err
		}
		req, _ := w.differences(own, m.Position)
		own.History = own.History.continued(m.Position, start)
		err = s.level(source{
			shape: own, files: c.disks, written: append(c.bounds.after(req.After), o.extents()...), loadBlock: o.loadBlock,
			begin: func(x extent, _ int) rules.Position { return c.bounds.of[x] },
			pace:  func(int) error { return nil },
		}, req)
		if err != nil {
			return err
		}
		mark := positionFrame(kindCommit, start)
		mark.flag = true
		if err := errors.Join(s.put(mark), s.out.Flush()); err != nil {
			return err
		}
		select {
		case <-acked:
		case <-s.done:
			if len(acked) == 0 {
				return context.Cause(s.ctx)
			}
		}
		return nil
	})
}
