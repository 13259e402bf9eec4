package disklog

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
)

// refusals are the errors that keep their identity on the way to the sender. Their order is fixed.
var refusals = []error{ErrSealed, syscall.ENOSPC, ErrAhead, ErrBusy}

// follower receives one stream.
type follower struct {
	c         *Copy
	conn      io.ReadWriteCloser
	epoch     rules.Epoch
	committed func(rules.Position)

	give     bool
	shape    shape // the last one in the stream
	hasShape bool
	reshaped bool         // since the last commit
	inStep   bool         // the stream has had a commit
	raised   raisedBounds // by frames that were written in place
	pending  int64        // bytes in the journal since the last commit
	writes   pendingWrites
	unsynced int64
	needs    [Disks]int64 // room for the pending frames of a catch-up

	lastSent    time.Time
	sendErr     error
	block, part []byte
}

// Follow receives the stream of a Feed or a Give in epoch e, until the stream or ctx ends. It seals the
// copy with e, and closes conn. It calls committed, if not nil, after each commit that is durable, and
// from then on at each heartbeat. It returns nil only when a Give is complete.
func (c *Copy) Follow(ctx context.Context, conn io.ReadWriteCloser, e rules.Epoch, committed func(rules.Position)) error {
	defer conn.Close()
	ctx, err := c.begin(ctx)
	if err != nil {
		return err
	}
	defer c.end()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if committed == nil {
		committed = func(rules.Position) {}
	}
	f := &follower{c: c, conn: conn, epoch: e, committed: committed, raised: raisedBounds{}, lastSent: time.Now(), block: make([]byte, blockSize)}
	if err = f.run(); ctx.Err() != nil && err != nil {
		err = context.Cause(ctx)
	} else if err != nil {
		f.refuse(err)
	}
	conn.Close()
	if c.failed.Load() {
		err = errors.Join(err, c.load())
	} else if c.now.Whole && c.journal.end > 0 {
		err = errors.Join(err, c.settle(func() {}))
	}
	if !c.failed.Load() {
		c.publish()
	}
	return err
}

// refuse tells the sender why the stream ends, if the sender still listens.
func (f *follower) refuse(err error) {
	defer time.AfterFunc(heartbeat, func() { f.conn.Close() }).Stop()
	text := err.Error()
	number := slices.IndexFunc(refusals, func(known error) bool { return errors.Is(err, known) }) + 1
	f.send(frame{kind: kindRefusal, a: uint64(number), payload: []byte(text[:min(len(text), 500)])})
}

// send keeps its error for the main loop, so that a lost connection never interrupts a commit.
func (f *follower) send(fr frame) {
	if f.sendErr == nil {
		_, f.sendErr = f.conn.Write(fr.appendTo(nil))
		f.lastSent = time.Now()
	}
}

func (f *follower) showProgress() {
	if time.Since(f.lastSent) >= heartbeat {
		f.send(frame{kind: kindAlive})
	}
}

// Read shows progress while a long frame arrives over a slow link.
func (f *follower) Read(p []byte) (int, error) {
	n, err := f.conn.Read(p)
	if n > headerSize && err == nil {
		f.showProgress()
	}
	return n, err
}

func (f *follower) run() error {
	in := bufio.NewReaderSize(f, blockSize)
	var encoded []byte
	fr, err := readFrame(in, &encoded)
	if err != nil {
		return err
	}
	if err := f.greet(fr); err != nil {
		return err
	}
	for f.sendErr == nil {
		if fr, err = readFrame(in, &encoded); err != nil {
			return err
		}
		if err := f.handle(fr, encoded); err != nil {
			return err
		}
		if f.give && f.inStep {
			return nil
		}
	}
	return f.sendErr
}

func (f *follower) greet(fr frame) error {
	c := f.c
	var h hello
	if err := fr.unmarshal(kindHello, &h); err != nil {
		return err
	}
	switch {
	case h.Version != streamVersion:
		return fmt.Errorf("the stream of disk writes has version %d, and this node knows version %d; upgrade the older node, and restart the instance",
			h.Version, streamVersion)
	case h.Origin != c.now.Origin:
		return errors.New("the stream belongs to other data than this copy")
	case h.Epoch < c.now.SealedAt:
		return ErrSealed
	case h.Epoch != f.epoch || h.Epoch == 0:
		return fmt.Errorf("the stream has epoch %d instead of %d", h.Epoch, f.epoch)
	case c.now.WasHolder && c.now.Position.Epoch == h.Epoch:
		return ErrAhead
	}
	f.give = h.Give
	c.now.SealedAt, c.now.Clean = h.Epoch, false
	c.files.MayChange = [Disks]bool{}
	if !c.now.Whole {
		c.journal.applied = c.journal.committed
	}
	if err := c.settle(f.showProgress); err != nil {
		c.now.SealedAt = c.stored.SealedAt
		return err
	}
	c.publish()
	m := c.now
	f.send(jsonFrame(kindWelcome, welcome{ID: m.ID, Whole: m.Whole, Position: m.Position, History: m.History, Replaced: m.Replaced, Changed: m.unknownDisks()}))
	return nil
}

func (f *follower) handle(fr frame, encoded []byte) error {
	if err := f.check(fr); err != nil {
		return err
	}
	switch fr.kind {
	case kindPing:
		f.send(frame{kind: kindAlive})
		if f.inStep {
			f.committed(f.c.now.Position)
		}
		return nil
	case kindList:
		return f.listExtents(fr)
	case kindHash:
		return f.hashExtent(fr)
	case kindFetch:
		// A block that cannot be read is sent as zeros, and then has the wrong hash.
		block, _ := loadBlock(f.c.disks[fr.disk], f.block, fr.offset(), f.shape.Sizes[fr.disk])
		f.send(frame{kind: kindReply, b: fr.b, payload: block})
		return nil
	case kindCommit:
		return f.commit(fr, encoded)
	case kindShape:
		if err := f.acceptShape(fr); err != nil {
			return err
		}
	}
	return f.store(fr, encoded)
}

// check refuses a frame that is out of place, or outside the disks.
func (f *follower) check(fr frame) error {
	size := uint64(f.shape.Sizes[fr.disk])
	var ok bool
	switch fr.kind {
	case kindPing, kindShape:
		ok = true
	case kindList:
		ok = f.hasShape
	case kindWrite, kindZero:
		ok = fr.a < size && fr.length() > 0 && uint64(fr.length()) <= min(size-fr.a, extentSize)
	case kindBound:
		ok = fr.a < size && len(fr.payload) == boundSize
	case kindHash, kindFetch:
		ok = fr.a < size && fr.a%blockSize == 0
	case kindCommit:
		p, m := fr.position(), f.c.now
		ok = f.hasShape && p.Epoch == f.epoch && fr.flag == f.give && (!f.give || p.Seq == 0)
		if ok && m.Whole && p.Before(m.Position) {
			return ErrAhead
		}
	}
	if !ok {
		return fmt.Errorf("%w: frame of kind %d at offset %d", errMalformed, fr.kind, fr.a)
	}
	return nil
}

func (f *follower) acceptShape(fr frame) error {
	var s shape
	if err := fr.unmarshal(kindShape, &s); err != nil {
		return err
	}
	if err := s.check(f.epoch); err != nil {
		return err
	}
	total, had := s.Sizes[0]+s.Sizes[1], f.c.State().Sizes
	if most := f.c.files.MostBytes; most != nil && total > had[0]+had[1] && total > most() {
		return fmt.Errorf("the disks have %d MiB, which is more than this node allows their copy: %w", total>>20, syscall.ENOSPC)
	}
	for disk, size := range s.Sizes {
		if size > 0 && f.c.files.Disks[disk] == "" {
			return fmt.Errorf("the copy in %s has no place for disk %d", f.c.files.Dir, disk)
		}
	}
	f.shape, f.hasShape, f.reshaped = s, true, true
	return nil
}

// store keeps a frame that changes the copy: in the journal, or in place if there is nothing to protect.
func (f *follower) store(fr frame, encoded []byte) error {
	c := f.c
	f.unsynced += int64(len(encoded))
	var err error
	if !c.now.Whole {
		f.raised.note(fr, c.bounds)
		err = c.applyFrame(fr)
	} else if f.pending > 3*(f.shape.Sizes[0]+f.shape.Sizes[1])+16*journalLimit {
		err = errors.New("the stream has sent several times the size of the disks without a commit")
	} else {
		err = f.journalFrame(fr, encoded)
	}
	if err != nil || f.unsynced < syncEvery {
		return err
	}
	f.unsynced = 0
	return errors.Join(c.sync(c.journal.file), c.syncDisks())
}

// countNeed adds up the writes of a catch-up that go into holes.
func (f *follower) countNeed(fr frame) error {
	if fr.kind != kindWrite || f.inStep && f.pending < journalLimit {
		return nil
	}
	next, err := seekData(f.c.disks[fr.disk], fr.offset())
	f.needs[fr.disk] += min(next-fr.offset(), fr.length())
	return err
}

// checkRoom refuses a catch-up that the disks could not take. Its journal would occupy the host's last
// space until somebody made room.
func (f *follower) checkRoom() error {
	need := min(f.needs[0], f.shape.Sizes[0]) + min(f.needs[1], f.shape.Sizes[1])
	f.needs = [Disks]int64{}
	if need == 0 {
		return nil
	}
	free, err := f.c.fs.Free(f.c.files.Dir)
	if err == nil && free < need {
		err = fmt.Errorf("the copy in %s needs %d more bytes: %w", filepath.Dir(f.c.files.Dir), need-free, syscall.ENOSPC)
	}
	return err
}

func (f *follower) commit(mark frame, encoded []byte) error {
	c, j := f.c, &f.c.journal
	next := c.now
	next.commit(mark, f.shape)
	if c.now.Whole {
		if err := f.checkRoom(); err != nil {
			return err
		}
		if err := j.renewSums(f.showProgress); err != nil {
			return err
		}
		if err := j.add(encoded); err != nil {
			return err
		}
		if err := c.sync(j.file); err != nil {
			return err
		}
		c.now = next
	} else {
		f.raised.note(mark, c.bounds)
		if err := c.checkpoint(next); err != nil {
			return err
		}
		f.reshaped = false
	}
	c.publish()
	j.committed, j.committedSum, f.writes = j.end, j.sum, pendingWrites{}
	f.send(positionFrame(kindAck, mark.position()))
	err := c.applyJournal(f.showProgress)
	if err == nil && (f.reshaped || j.end > journalLimit) {
		err = c.checkpoint(c.now)
	}
	f.inStep, f.reshaped, f.pending, f.unsynced = true, false, 0, 0
	f.committed(mark.position())
	return err
}

func (f *follower) listExtents(fr frame) error {
	var req listRequest
	if err := fr.unmarshal(kindList, &req); err != nil {
		return err
	}
	list, err := withData(f.c.bounds.after(req.After), f.c.disks, f.shape.Sizes, req.WithData)
	if err != nil {
		return err
	}
	var payload []byte
	for _, x := range list {
		if len(payload) == maxPayload {
			f.send(frame{kind: kindReply, flag: true, b: fr.b, payload: payload})
			payload = payload[:0]
		}
		payload = order.AppendUint32(payload, uint32(x))
	}
	f.send(frame{kind: kindReply, b: fr.b, payload: payload})
	return nil
}

// withData adds the extents with data of some disks to a list. The result is sorted, and within sizes.
func withData(list []extent, files [Disks]File, sizes [Disks]int64, which [Disks]bool) ([]extent, error) {
	for disk, wanted := range which {
		if wanted {
			more, err := extentsWithData(files[disk], disk, sizes[disk])
			if err != nil {
				return nil, err
			}
			list = append(list, more...)
		}
	}
	return sortExtents(slices.DeleteFunc(list, func(x extent) bool { return x.offset() >= sizes[x.disk()] })), nil
}

// hashExtent describes an extent as of the last commit, cut to the size that the stream has announced.
func (f *follower) hashExtent(fr frame) error {
	file := f.c.disks[fr.disk]
	if fr.flag && file != nil {
		if err := file.DropCache(fr.offset(), extentSize); err != nil {
			return err
		}
	}
	var hashes []byte
	used := 0
	for i := range int64(blocksPerExtent) {
		block, err := loadBlock(file, f.block, fr.offset()+i*blockSize, f.shape.Sizes[fr.disk])
		h := hashBlock(block)
		if err != nil {
			h = unreadable // so the sender sends the block
		}
		hashes = append(hashes, h[:]...)
		if h != (blockHash{}) {
			used = len(hashes)
		}
		f.showProgress()
	}
	f.send(frame{kind: kindReply, b: fr.b, payload: hashes[:used]})
	return nil
}
