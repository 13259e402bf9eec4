package disklog

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/internal/wakeup"
)

// While feeds run, the Log compares the copies in the background, to find damage by a device. All copies
// hash an extent at the same position. The holder's content counts, unless more standbys agree on another
// content than copies do on the holder's, or the holder cannot read it.
const (
	compareAfter   = 5 * time.Minute    // from a feed's start to the first extent
	compareEvery   = 7 * 24 * time.Hour // for all extents
	comparePause   = 10 * time.Second   // after an extent; less if a pass would take longer than compareEvery
	compareTimeout = time.Minute        // for a reply
)

var errNotInStep = errors.New("the copies are not compared, because a standby is not in step")

// comparison is the state of the comparisons of one Log.
type comparison struct {
	pacing   turn // held by the feed that runs the background comparison
	todo     []extent
	interval time.Duration
	nextPass time.Time

	running  turn // held from a request to its last reply
	requests uint64

	// The blocks of the extent watched that the guest has written since it was hashed. Protected by Log.writing.
	watched extent
	written [blocksPerExtent]bool
}

func (c *comparison) noteWrite(x extent, off, n int64) {
	if x == c.watched {
		for i := off % extentSize / blockSize; i*blockSize < off%extentSize+n; i++ {
			c.written[i] = true
		}
	}
}

// Compare compares all copies now and without pauses, and repairs them. It fails unless all standbys of
// the record are in step.
func (l *Log) Compare(ctx context.Context) error {
	l.mu.Lock()
	if l.err != nil {
		defer l.mu.Unlock()
		return l.err
	}
	l.running.Add(1)
	l.mu.Unlock()
	defer l.running.Done()
	list, err := l.listAllocated(ctx)
	for ; err == nil && len(list) > 0; list = list[1:] {
		err = l.compareExtent(ctx, list[0])
	}
	return err
}

// compareInBackground runs until ctx ends. Each pass begins at a random extent, so that a Log that
// restarts often still reaches all of them.
func (l *Log) compareInBackground(ctx context.Context) {
	c := &l.comparison
	if !wakeup.Sleep(ctx, compareAfter) || !c.pacing.takeWithin(ctx) {
		return
	}
	defer c.pacing.release()
	for pause := time.Duration(0); wakeup.Sleep(ctx, pause); {
		pause = compareAfter // after an error, or if nothing is allocated
		if len(c.todo) == 0 {
			if !wakeup.Sleep(ctx, time.Until(c.nextPass)) {
				return
			}
			list, err := l.listAllocated(ctx)
			if err != nil || len(list) == 0 {
				continue
			}
			first := rand.IntN(len(list))
			c.todo, c.interval = slices.Concat(list[first:], list[:first]), min(compareEvery/time.Duration(len(list)), comparePause)
			c.nextPass = time.Now().Add(compareEvery)
		}
		// An extent that cannot be repaired must not hold up the others.
		if err := l.compareExtent(ctx, c.todo[0]); !errors.Is(err, errNotInStep) && ctx.Err() == nil {
			c.todo, pause = c.todo[1:], c.interval
		}
	}
}

// request queues a frame for some feeds, behind a commit at the present position. Without feeds, it
// chooses all that are in step. The caller holds comparison.running.
func (l *Log) request(fr frame, feeds ...*feed) ([]*feed, error) {
	l.comparison.requests++
	fr.b = l.comparison.requests
	l.mu.Lock()
	defer l.mu.Unlock()
	if feeds == nil {
		feeds = slices.DeleteFunc(slices.Clone(l.feeds), func(f *feed) bool { return !f.streaming })
		// A missing standby might outvote the holder.
		if len(feeds) == 0 || l.doubted || slices.ContainsFunc(l.rule.Chosen.Standbys, func(m rules.Member) bool {
			return !slices.ContainsFunc(feeds, func(f *feed) bool { return f.to == m })
		}) {
			return nil, errNotInStep
		}
	}
	for _, f := range feeds {
		if !f.streaming || f.ctx.Err() != nil {
			return nil, errNotInStep
		}
		f.enqueue(&entry{mark: l.position, encoded: fr.appendTo(nil)})
	}
	return feeds, nil
}

// awaitReply returns a feed's next reply to the last request.
func (l *Log) awaitReply(ctx context.Context, f *feed) (frame, error) {
	for timeout := time.After(compareTimeout); ; {
		select {
		case reply := <-f.replies:
			if reply.b == l.comparison.requests {
				return reply, nil
			}
		case <-timeout:
			return frame{}, errNotInStep
		case <-f.ctx.Done():
			return frame{}, errNotInStep
		case <-ctx.Done():
			return frame{}, ctx.Err()
		}
	}
}

// listAllocated lists the extents in which any copy has data.
func (l *Log) listAllocated(ctx context.Context) (list []extent, err error) {
	if !l.comparison.running.takeWithin(ctx) {
		return nil, ctx.Err()
	}
	defer l.comparison.running.release()
	req := listRequest{After: rules.Position{Epoch: 1<<64 - 1}, WithData: [Disks]bool{true, true}}
	feeds, err := l.request(jsonFrame(kindList, req))
	if err != nil {
		return nil, err
	}
	sizes := [Disks]int64{l.Size(0), l.Size(1)}
	for _, f := range feeds {
		theirs, err := collectExtents(func() (frame, error) { return l.awaitReply(ctx, f) }, sizes)
		if err != nil {
			return nil, err
		}
		list = append(list, theirs...)
	}
	return withData(list, l.disks, sizes, req.WithData)
}

func (l *Log) compareExtent(ctx context.Context, x extent) error {
	if !l.comparison.running.takeWithin(ctx) {
		return ctx.Err()
	}
	defer l.comparison.running.release()
	own, feeds, err := l.hashEverywhere(x)
	if err != nil {
		return err
	}
	replies := make([]frame, len(feeds))
	for k, f := range feeds {
		if replies[k], err = l.awaitReply(ctx, f); err != nil {
			return err
		}
	}
	theirs := make([]blockHash, len(feeds))
	for i, mine := range own {
		for k, reply := range replies {
			theirs[k] = hashIn(reply.payload, i)
		}
		err = errors.Join(err, l.repairBlock(ctx, x, i, mine, feeds, theirs))
	}
	return err
}

// hashEverywhere hashes the blocks of an extent, and asks the standbys for their hashes of the same
// moment. The guest's writes wait only while the extent is copied from the cache.
func (l *Log) hashEverywhere(x extent) (own [blocksPerExtent]blockHash, feeds []*feed, err error) {
	file, buf := l.disks[x.disk()], make([]byte, extentSize)
	var blocks [blocksPerExtent][]byte
	load := func() {
		size := l.Size(x.disk())
		for i := range blocks {
			if own[i] != unreadable {
				var err error
				if blocks[i], err = loadBlock(file, buf[i*blockSize:], x.offset()+int64(i)*blockSize, size); err != nil {
					own[i] = unreadable
				}
			}
		}
	}
	if err := file.DropCache(x.offset(), extentSize); err != nil {
		return own, nil, err
	}
	load()
	l.writing.take()
	load()
	l.comparison.watched, l.comparison.written = x, [blocksPerExtent]bool{}
	feeds, err = l.request(frame{kind: kindHash, disk: x.disk(), flag: true, a: uint64(x.offset())})
	l.writing.release()
	for i, block := range blocks {
		if own[i] != unreadable {
			own[i] = hashBlock(block)
		}
	}
	return own, feeds, err
}

// vote returns the content that most copies have. The holder wins a tie. Without the holder, a tie has no
// winner, and the result is unreadable.
func vote(mine blockHash, theirs []blockHash) blockHash {
	counts := map[blockHash]int{mine: 1}
	for _, h := range theirs {
		counts[h]++
	}
	delete(counts, unreadable)
	best, most := mine, counts[mine]
	for _, h := range theirs {
		if counts[h] > most {
			best, most = h, counts[h]
		} else if counts[h] == most && h != best && best != mine {
			best = unreadable
		}
	}
	return best
}

func (l *Log) repairBlock(ctx context.Context, x extent, i int, mine blockHash, feeds []*feed, theirs []blockHash) error {
	off, good := x.offset()+int64(i)*blockSize, vote(mine, theirs)
	if good == unreadable {
		return fmt.Errorf("the copies do not agree on the block at offset %d of disk %d", off, x.disk())
	}
	var damaged []*feed
	for k, h := range theirs {
		if h != good {
			damaged = append(damaged, feeds[k])
		}
	}
	if good == mine && len(damaged) == 0 {
		return nil
	}
	var fetched []byte
	if good != mine {
		var err error
		if fetched, err = l.fetchBlock(ctx, feeds[slices.Index(theirs, good)], x.disk(), off, good); err != nil {
			return err
		}
	}
	l.writing.take()
	defer l.writing.release()
	n := min(blockSize, l.Size(x.disk())-off)
	if err := l.failure(); err != nil || n <= 0 {
		return err
	}
	if good != mine {
		if l.comparison.written[i] {
			return errNotInStep
		}
		if err := l.repairHolder(x.disk(), fetched[:n], off); err != nil {
			return err
		}
	}
	return l.repairStandbys(damaged, x.disk(), off, n)
}

func (l *Log) fetchBlock(ctx context.Context, from *feed, disk int, off int64, want blockHash) ([]byte, error) {
	if want == (blockHash{}) {
		return zeros[:], nil
	}
	if _, err := l.request(frame{kind: kindFetch, disk: disk, a: uint64(off)}, from); err != nil {
		return nil, err
	}
	reply, err := l.awaitReply(ctx, from)
	if err == nil && (len(reply.payload) != blockSize || hashBlock(reply.payload) != want) {
		err = errNotInStep // the guest has written to the block
	}
	return reply.payload, err
}

// repairHolder restores what the position already implies, so it needs no new one. The caller holds writing.
func (l *Log) repairHolder(disk int, block []byte, off int64) error {
	if _, err := l.disks[disk].WriteAt(block, off); err != nil {
		return err
	}
	l.syncing.take()
	defer l.syncing.release()
	if err := l.disks[disk].Sync(); err != nil {
		return l.fail(err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.repaired += uint64(len(block))
	return nil
}

// Repaired returns Status.Repaired.
func (l *Log) Repaired() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.repaired
}

// repairStandbys sends the present content of a block. The caller holds writing.
func (l *Log) repairStandbys(feeds []*feed, disk int, off, n int64) error {
	block := make([]byte, n)
	if _, err := l.disks[disk].ReadAt(block, off); err != nil {
		return err
	}
	e := &entry{disk: disk, off: off, n: n, encoded: appendContent(nil, disk, block, off, false)}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, f := range feeds {
		if f.ctx.Err() == nil {
			f.enqueue(e)
			f.marked = rules.Position{}
			f.mark()
			l.repaired += uint64(n)
		}
	}
	return nil
}
