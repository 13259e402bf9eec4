package copies_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/formthefog/formation/fogvm/copies/disklog"
)

// access is a guest's read or write of a cell. Its times are ticks of the history.
type access struct {
	boot, cell   int
	isWrite      bool
	value        uint64
	began, ended int64
	flushedAt    time.Time // zero: no flush has followed
	confirmed    bool
	era          uint16 // of its VM, when the access was flushed
}

// guestHistory records what all guests of a run have seen. An access is confirmed by the next flush of
// its thread. Under Async, that flush must also have become overdue before a later one was answered.
type guestHistory struct {
	lag       time.Duration
	lossyEras []uint16 // ascending

	mu       sync.Mutex
	ticks    int64
	boots    []vmStart
	accesses []*access
	waiting  map[[2]int][]*access // flushed but not yet overdue, by VM and disk
	// confirmedAt is when the newest confirmed access to each disk was flushed.
	confirmedAt [disklog.Disks]time.Time
}

type vmStart struct {
	tick int64
	host string
	era  uint16
	// eraNow is later than era if the owner has ordered a takeover on the host of a running VM.
	eraNow uint16
}

func (h *guestHistory) tick() int64 {
	h.ticks++
	return h.ticks
}

func (h *guestHistory) boot(host string, era uint16) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.boots = append(h.boots, vmStart{h.tick(), host, era, era})
	return len(h.boots) - 1
}

func (h *guestHistory) enterEra(boot int, era uint16) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.boots[boot].eraNow = max(h.boots[boot].eraNow, era)
}

func (h *guestHistory) begin(boot, cell int, isWrite bool) *access {
	h.mu.Lock()
	defer h.mu.Unlock()
	a := &access{boot: boot, cell: cell, isWrite: isWrite, began: h.tick(), era: h.boots[boot].eraNow}
	a.value = uint64(a.began)
	h.accesses = append(h.accesses, a)
	return a
}

func (h *guestHistory) end(a *access, value uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	a.value, a.ended = value, h.tick()
}

func (h *guestHistory) flushed(boot, disk int, accesses []*access) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, a := range accesses {
		a.flushedAt, a.era = time.Now(), h.boots[boot].eraNow
	}
	if h.waiting == nil {
		h.waiting = map[[2]int][]*access{}
	}
	waiting := append(h.waiting[[2]int{boot, disk}], accesses...)
	for ; len(waiting) > 0 && time.Since(waiting[0].flushedAt) >= h.lag; waiting = waiting[1:] {
		waiting[0].confirmed, h.confirmedAt[disk] = true, waiting[0].flushedAt
	}
	h.waiting[[2]int{boot, disk}] = waiting
}

func (h *guestHistory) confirmsSince(t time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return !slices.ContainsFunc(h.confirmedAt[:], t.After)
}

// allowLoss notes an override that may lose writes. The guests from that era on have a history of
// their own, which begins with any content.
func (h *guestHistory) allowLoss(era uint16) { h.lossyEras = append(h.lossyEras, era) }

// branchOf returns the number of the history to which an era belongs.
func (h *guestHistory) branchOf(era uint16) int {
	n, _ := slices.BinarySearch(h.lossyEras, era+1)
	return n
}

// effective returns the accesses of a branch that must fit into one order: the confirmed ones, and the
// other writes that a confirmed read has seen. A holder that was cut off may serve stale reads, and
// lose writes that it has not confirmed.
func (h *guestHistory) effective(branch int) []*access {
	all := slices.DeleteFunc(slices.Clone(h.accesses), func(a *access) bool {
		vm := h.boots[a.boot]
		return branch < h.branchOf(vm.era) || branch > h.branchOf(vm.eraNow)
	})
	isConfirmed := func(a *access) bool { return a.confirmed && h.branchOf(a.era) == branch }
	seen := map[uint64]bool{}
	for _, a := range all {
		seen[a.value] = seen[a.value] || isConfirmed(a)
	}
	return slices.DeleteFunc(all, func(a *access) bool { return !isConfirmed(a) && !(a.isWrite && seen[a.value]) })
}

const anyValue = ^uint64(0)

// register is what a cell must be: a read returns the last write.
func register(first uint64) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return first },
		Step: func(state, input, _ any) (bool, any) {
			a := input.(*access)
			return a.isWrite || a.value == state || state == anyValue, a.value
		},
	}
}

// check returns what is wrong with the history, or "". All guests have ended.
func (h *guestHistory) check() string {
	first := uint64(0)
	for branch := range len(h.lossyEras) + 1 {
		accesses := h.effective(branch)
		if wrong := cmp.Or(h.checkOrder(accesses, first), h.checkWriters(accesses)); wrong != "" {
			return wrong
		}
		first = anyValue
	}
	return ""
}

func (h *guestHistory) checkOrder(accesses []*access, first uint64) string {
	var cells [disklog.Disks * cellsPerDisk][]porcupine.Operation
	for _, a := range accesses {
		cells[a.cell] = append(cells[a.cell], porcupine.Operation{Input: a, Call: a.began, Return: a.ended})
	}
	for cell, operations := range cells {
		if !porcupine.CheckOperations(register(first), operations) {
			return fmt.Sprintf("%s: cell %d has the history%s", lostWrite, cell, h.describe(operations))
		}
	}
	return ""
}

// checkWriters looks for a write that has had an effect, although a later VM had started and had one too.
func (h *guestHistory) checkWriters(accesses []*access) string {
	hasEffect := make([]bool, len(h.boots))
	for _, a := range accesses {
		hasEffect[a.boot] = true
	}
	for _, a := range accesses {
		for later := a.boot + 1; later < len(h.boots) && a.isWrite; later++ {
			if hasEffect[later] && h.boots[later].tick < a.began {
				return fmt.Sprintf("two writers: VM %d writes %d after VM %d has started", a.boot, a.value, later)
			}
		}
	}
	return ""
}

// lastEra returns the latest era in which a VM has started.
func (h *guestHistory) lastEra() (era uint16) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, b := range h.boots {
		era = max(era, b.era)
	}
	return era
}

const lostWrite = "a confirmed write is lost"

func (h *guestHistory) describe(operations []porcupine.Operation) string {
	var text strings.Builder
	last := -1
	for _, op := range operations {
		a := op.Input.(*access)
		if a.boot != last {
			fmt.Fprintf(&text, "\n\tVM %d on %s:", a.boot, h.boots[a.boot].host)
		}
		last = a.boot
		fmt.Fprintf(&text, " %s %d", map[bool]string{true: "writes", false: "reads"}[a.isWrite], a.value)
	}
	return text.String()
}
