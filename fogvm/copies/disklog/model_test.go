package disklog_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/copies/disklog/memfs"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// world drives three copies at random. Any whole copy may take over, so histories fork.
type world struct {
	t     *testing.T
	rand  *rand.Rand
	nodes []*node
	links map[*node]*link

	holder *node
	log    *disklog.Log
	epoch  rules.Epoch
	now    image
	// images has the content at each position. nil marks a change that the test saw only in part.
	images map[rules.Position]*image
	acked  map[*node]rules.Position
}

func TestEachCopyHasTheContentOfItsPositionWhateverFails(t *testing.T) { runWorlds(t, 0, 10) }

func TestEachCopyHasTheContentOfItsPositionInManyRuns(t *testing.T) {
	testtier.NeedMany(t)
	runWorlds(t, 10, 300)
}

func runWorlds(t *testing.T, first, end uint64) {
	for seed := first; seed < end; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			if seed%2 == 0 { // a feed that catches up then spills
				disklog.SetQueueLimit(t, 32*kib)
			}
			synctest.Test(t, func(t *testing.T) {
				w := &world{t: t, rand: rand.New(rand.NewPCG(seed, 1)), links: map[*node]*link{}, images: map[rules.Position]*image{}, acked: map[*node]rules.Position{}}
				w.nodes = []*node{newHolder(t, 3*seed+1, 12*mib), newStandby(t, 3*seed+2), newStandby(t, 3*seed+3)}
				w.epoch, w.holder = 1, w.nodes[0]
				w.lead()
				for range 120 {
					w.step()
					synctest.Wait()
					w.noteAcks()
				}
				w.finish()
			})
		})
	}
}

func (w *world) lead() {
	w.log = must(w.holder.Lead(rule(w.epoch, w.holder)))
	w.now = w.holder.image()
	w.record()
}

func (w *world) record() { w.images[status(w.log).Position] = new(w.now.clone()) }

func (w *world) noteAcks() {
	s, _ := w.log.Status(context.Background())
	for _, a := range s.Acks {
		w.acked[w.nodes[slices.IndexFunc(w.nodes, func(n *node) bool { return n.member == a.Member })]] = a.Position
	}
}

func (w *world) standby() *node {
	return w.nodes[(slices.Index(w.nodes, w.holder)+1+w.rand.IntN(2))%3]
}

func (w *world) step() {
	switch n, k := w.standby(), w.rand.IntN(100); {
	case k < 55:
		if w.act() != nil {
			w.takeOver()
		}
	case k < 70:
		w.restart(n)
		if w.rand.IntN(2) == 0 {
			w.arm(n, 60)
		}
		w.links[n] = feedAt(w.t, w.log, n, 0)
		w.links[n].speed.Store(int64(w.rand.IntN(2)) * mib)
		for range w.rand.IntN(6) {
			time.Sleep(20 * time.Millisecond)
			if w.act() != nil {
				w.takeOver()
			}
		}
	case k < 76:
		w.arm(n, 20)
	case k < 80:
		w.crash(n)()
		w.restart(n)
	case k < 84:
		w.arm(w.holder, 12)
	case k < 88:
		settle()
	case k < 91:
		if _, err := w.log.SetRule(context.Background(), rule(w.epoch+1, w.holder)); err != nil {
			w.epoch++
			w.takeOver()
			return
		}
		w.epoch++
		w.record()
	case k < 95:
		w.changeAtRest()
	default:
		w.crash(w.holder)()
		w.takeOver()
	}
}

func (w *world) crash(n *node) func() {
	return []func(){n.fs.Kill, n.fs.PowerCut, n.fs.PowerCut}[w.rand.IntN(3)]
}

// arm makes one of a node's next steps end in a crash or an error.
func (w *world) arm(n *node, within int) {
	k := 1 + w.rand.IntN(within)
	if n == w.holder || w.rand.IntN(3) > 0 {
		n.at(k, w.crash(n))
		return
	}
	n.fs.SetHook(func(op memfs.Op) error {
		if k--; k == 0 && op.Name == "write" {
			return syscall.ENOSPC
		} else if k == 0 {
			return syscall.EIO
		}
		return nil
	})
}

// act is one request of the guest.
func (w *world) act() (err error) {
	disk := w.rand.IntN(2)
	if w.now.sizes[disk] == 0 {
		disk = 0
	}
	size := w.now.sizes[disk]
	// Few places, so that writes overlap, and few contents, so that blocks change back.
	off := min(int64(w.rand.IntN(6))*2*mib+int64(w.rand.IntN(4))*30*kib, size-512)
	if w.rand.IntN(8) == 0 {
		off = size - 512
	}
	n := min(int64(512<<w.rand.IntN(9)), size-off)
	switch k := w.rand.IntN(20); {
	case k < 10:
		p := noise(uint64(w.rand.IntN(3)), int(n))
		clear(p[:n*int64(w.rand.IntN(3))/2])
		err = w.log.WriteAt(disk, p, off)
		w.now.write(disk, p, off)
	case k < 13:
		err = w.log.Zero(disk, off, n)
		w.now.write(disk, make([]byte, n), off)
	case k < 14:
		w.now.sizes[disk] += int64(1+w.rand.IntN(5000)) * 512
		err = w.log.Grow(disk, w.now.sizes[disk])
	case k < 15:
		w.now.label = fmt.Sprint(w.rand.Int())
		err = w.log.SetLabel([]byte(w.now.label))
	default:
		err = w.log.Flush()
	}
	if s, failure := w.log.Status(context.Background()); err == nil && failure == nil {
		w.images[s.Position] = new(w.now.clone())
	} else if w.images[s.Position] == nil {
		w.images[s.Position] = nil
	}
	return err
}

// restart opens a node's copy again, and checks it against the model.
func (w *world) restart(n *node) {
	if l := w.links[n]; l != nil {
		l.cut()
	}
	w.noteAcks()
	n.reopen()
	s := n.State()
	if acked := w.acked[n]; acked.Epoch != 0 && (!s.Whole || s.Position.Before(acked)) {
		w.t.Fatalf("copy %d acknowledged %v, and has %+v", n.member.ID, acked, s)
	}
	if s.Whole && (!s.WasHolder || s.Clean) {
		if want, known := w.images[s.Position]; !known {
			w.t.Fatalf("copy %d is at %v, which never existed", n.member.ID, s.Position)
		} else if want != nil {
			n.expect(*want)
		}
	}
}

func (w *world) changeAtRest() {
	h := w.holder
	if w.log.Close() != nil {
		w.takeOver()
		return
	}
	w.restart(h)
	check(w.t, h.Close())
	if disk := w.rand.IntN(3); disk < 2 {
		h.replaceDisk(disk, int64(w.rand.IntN(3)+1-disk)*5*mib, noise(w.rand.Uint64(), 70*kib))
		h.files.MayChange[disk], h.files.Label = true, []byte(fmt.Sprint(w.rand.Int()))
	}
	h.reopen()
	h.files.MayChange, h.files.Label = [2]bool{}, nil
	w.lead()
}

func (w *world) takeOver() {
	last, _ := w.log.Status(context.Background())
	w.holder.fs.Kill()
	for _, n := range w.nodes {
		w.restart(n)
	}
	if s := w.holder.State(); !s.Whole || s.Upper.Before(last.Position) {
		w.t.Fatalf("the holder was at %v, and has %+v", last.Position, s)
	}
	w.expectConfirmed(last.Confirmed)
	source, next := w.nodes[w.rand.IntN(3)], w.nodes[w.rand.IntN(3)]
	if !source.State().Whole {
		source = w.holder
	}
	want := source.image()
	for done := source == next; !done; {
		w.epoch++
		w.images[rules.Position{Epoch: w.epoch}] = &want
		if w.rand.IntN(2) == 0 {
			w.arm(next, 40)
		}
		l := give(w.t, source, next, w.epoch)
		gave, followed := <-l.sender, <-l.follower
		done = followed == nil
		if gave == nil {
			w.acked[next] = rules.Position{Epoch: w.epoch}
		}
		w.restart(next)
	}
	if source == next {
		w.epoch++
	}
	w.holder = next
	w.lead()
	next.expect(want)
}

// expectConfirmed checks that a crashed holder has each page that no write has touched since a flush.
func (w *world) expectConfirmed(confirmed rules.Position) {
	stable, got := w.images[confirmed].clone(), w.holder.image()
	for p, later := range w.images {
		if later == nil || !confirmed.Before(p) {
			continue
		}
		for key := range stable.pages {
			if !slices.Equal(later.pages[key], stable.pages[key]) {
				delete(stable.pages, key)
			}
		}
	}
	for key, want := range stable.pages {
		if slices.Equal(w.now.pages[key], want) && !slices.Equal(got.pages[key], want) {
			w.t.Fatalf("the holder has lost page %v of flush %v", key, confirmed)
		}
	}
}

func (w *world) finish() {
	w.takeOver()
	for _, n := range w.nodes {
		if n != w.holder {
			w.links[n] = feed(w.t, w.log, n)
		}
	}
	check(w.t, w.act())
	settle()
	for _, n := range w.nodes {
		n.expect(w.now)
	}
}
