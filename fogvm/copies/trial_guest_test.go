package copies_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/internal/wakeup"
)

// A cell is one sector, which a power cut does not tear. Each write gives it a value that is new. Some
// cells share a page, some a block of a comparison, and some an extent.
const (
	cellSize     = 512
	cellsPerDisk = 9
)

func cellOffset(cell int) int64 {
	return int64(cell%cellsPerDisk/3)*4<<20 + []int64{0, cellSize, 8 << 10}[cell%3]
}

func cellContent(value uint64) []byte {
	return bytes.Repeat(binary.BigEndian.AppendUint64(nil, value), cellSize/8)
}

// trialVM is a shim with a real log, and a guest with one thread for each disk.
type trialVM struct {
	*process
	node     *trialNode
	opened   chan struct{} // closed once log is set, or the start has failed
	log      *disklog.Log
	stopping atomic.Bool
	boot     int // its number in the history; set before opened is closed
}

func (vm *trialVM) run(rule rules.Rule) {
	n := vm.node
	c, err := disklog.Open(trialFiles(vm.process))
	if err == nil {
		if vm.log, err = c.Lead(rule); err != nil {
			c.Close()
		}
	}
	if err != nil {
		n.note("a VM does not start on %v: %v", n, err)
		vm.kill()
		close(vm.opened)
		return
	}
	boot := n.history.boot(n.String(), rule.Epoch.Era())
	vm.boot = boot
	close(vm.opened)
	n.note("VM %d starts on %v in epoch %d.%d", boot, n, rule.Epoch.Era(), rule.Epoch.Number())
	var threads sync.WaitGroup
	for disk := range disklog.Disks {
		g := &guestThread{vm: vm, boot: boot, disk: disk, rand: rand.New(rand.NewPCG(n.seed, uint64(boot*disklog.Disks+disk)))}
		threads.Go(g.run)
	}
	for !vm.stopping.Load() && wakeup.Sleep(vm.ctx, 100*time.Millisecond) {
	}
	vm.log.RefuseWaits(true)
	threads.Wait()
	err = vm.log.Close()
	n.note("VM %d has ended on %v: %v", boot, n, err)
	vm.kill()
}

// shutDown stops the VM in order, and returns when it is gone.
func (vm *trialVM) shutDown() {
	vm.stopping.Store(true)
	<-vm.ctx.Done()
}

type guestThread struct {
	vm         *trialVM
	boot, disk int
	rand       *rand.Rand
	knows      map[int]uint64 // the cells, as this thread has last seen them
	unflushed  []*access
}

func (g *guestThread) run() {
	g.knows = map[int]uint64{}
	for i := range cellsPerDisk {
		if !g.read(g.disk*cellsPerDisk + i) {
			return
		}
	}
	anyCell := func() int { return g.disk*cellsPerDisk + g.rand.IntN(cellsPerDisk) }
	for ok := true; ok; {
		switch g.rand.IntN(8) {
		case 0, 1:
			ok = g.read(anyCell())
		case 2:
			ok = g.write(anyCell())
		case 3:
			ok = g.scribble()
		default:
			// A flush without a write proves nothing: a deposed holder may answer it.
			ok = g.write(anyCell()) && g.flush()
		}
		pause := time.Duration(g.rand.Int64N(int64(500 * time.Millisecond)))
		ok = ok && (g.rand.IntN(2) == 0 || wakeup.Sleep(g.vm.ctx, pause))
	}
}

// request repeats a request while the host's disk is full, as QEMU does. It reports whether the guest
// has seen it succeed.
func (g *guestThread) request(do func() error) bool {
	for !g.vm.stopping.Load() {
		err := do()
		switch {
		case !g.vm.isAlive():
			return false
		case err == nil:
			return true
		case !errors.Is(err, syscall.ENOSPC):
			g.vm.node.fail("VM %d gets an I/O error: %v", g.boot, err)
			return false
		}
		wakeup.Sleep(g.vm.ctx, 200*time.Millisecond)
	}
	return false
}

func (g *guestThread) read(cell int) bool {
	h, data := &g.vm.node.history, make([]byte, cellSize)
	a := h.begin(g.boot, cell, false)
	if !g.request(func() error { return g.vm.log.ReadAt(g.disk, data, cellOffset(cell)) }) {
		return false
	}
	value := binary.BigEndian.Uint64(data)
	if known, ok := g.knows[cell]; ok && known != value || !bytes.Equal(data, cellContent(value)) {
		g.vm.node.fail("cell %d changes under VM %d from %d to %d", cell, g.boot, known, value)
	}
	h.end(a, value)
	g.knows[cell], g.unflushed = value, append(g.unflushed, a)
	return true
}

func (g *guestThread) write(cell int) bool {
	h := &g.vm.node.history
	a := h.begin(g.boot, cell, true)
	ok := g.request(func() error { return g.vm.log.WriteAt(g.disk, cellContent(a.value), cellOffset(cell)) })
	h.end(a, a.value)
	g.knows[cell], g.unflushed = a.value, append(g.unflushed, a)
	return ok
}

// scribble writes or zeroes a range beside the cells. Only the comparison of the copies looks at it.
func (g *guestThread) scribble() bool {
	off := int64(g.rand.IntN(3))*4<<20 + 16<<10 + g.rand.Int64N(128)*cellSize
	size := (1 + g.rand.IntN(40)) * cellSize
	if g.rand.IntN(3) == 0 {
		return g.request(func() error { return g.vm.log.Zero(g.disk, off, int64(size)) })
	}
	data := bytes.Repeat([]byte{byte(g.rand.Uint32())}, size)
	return g.request(func() error { return g.vm.log.WriteAt(g.disk, data, off) })
}

func (g *guestThread) flush() bool {
	if !g.request(g.vm.log.Flush) {
		return false
	}
	g.vm.node.history.flushed(g.boot, g.disk, g.unflushed)
	g.unflushed = nil
	return true
}
