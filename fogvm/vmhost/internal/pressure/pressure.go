// Package pressure decides what a host does when its guests have borrowed too much memory.
//
// In this order: idle guests that may sleep do so early; guests drop their page cache; the node refuses new
// replicas, and moves one away; it shuts down the guest that has borrowed most; it kills that guest.
// A guest within its reserved memory is never moved or stopped.
package pressure

import (
	"cmp"
	"math"
	"slices"
	"time"
)

const (
	// VMCost is the memory that QEMU, the keeper and the shim take besides a guest's. Emulation takes more.
	VMCost = 96 << 20

	// A shortage counts after patience, in which guests return their page cache. It ends after relief without one,
	// so that a move can finish although its VM has stopped.
	patience = 30 * time.Second
	relief   = 2 * time.Minute

	// TellEvery is how often a guest learns its headroom.
	TellEvery = 5 * time.Second
	// fastestGrowth, in bytes per second, sets how soon the host measures again.
	fastestGrowth = 2 << 30
	shortestWait  = 50 * time.Millisecond
	// afterKill is the time in which the kernel frees a killed guest's memory. No second guest should die for it.
	afterKill = 500 * time.Millisecond
)

// Host is a measurement in bytes. Available includes the host's page cache.
type Host struct {
	Total, Available, FreeSwap int64
	Offered                    int64 // to all guests; 0: unknown
	IsAwaited                  bool  // a sleeper waits for more Spare memory
}

// Spare returns what a sleeper may take without making the host stop a guest.
func (h Host) Spare() int64 { return h.Available + h.FreeSwap - h.margin()*5/8 }

// margin is the memory that the host wants for its own page cache, and for the time until guests react.
func (h Host) margin() int64 { return min(max(h.Total/16, 256<<20), 1<<30) }

// Guest is a running VM. Sizes are in bytes.
type Guest struct {
	ID                 string
	Reserved, Borrowed int64 // together its size
	Resident           int64 // of QEMU
	CanMove, Stops     bool

	unreserved int64 // the part of Borrowed that it would reserve if it never slept
	awakeFor   time.Duration
}

// AsSleeper returns a guest that may sleep, and so reserves only a share.
func (g Guest) AsSleeper(share int64, awakeFor time.Duration) Guest {
	g.unreserved, g.awakeFor = g.Reserved-share, awakeFor
	g.Reserved, g.Borrowed = share, g.Borrowed+g.unreserved
	return g
}

func (g Guest) excess() int64 { return min(g.Resident-VMCost-g.Reserved, g.Borrowed) }

// Shortage is what the node's plan must know.
type Shortage struct {
	IsShort bool
	Sheds   string // the ID of a VM that should move to another node, or ""
}

// Orders are the answer to one measurement.
type Orders struct {
	Shortage
	// Headroom is how much more each listed guest may use before it drops page cache. It may be negative.
	Headroom map[string]int64
	// Stop is a guest to shut down, or to kill if Kill is set. Its ID is "" if there is none.
	Stop  Guest
	Kill  bool
	Hurry []string      // the guests that should sleep early
	Wait  time.Duration // until the next measurement
}

// Judge remembers how long a shortage has lasted. The zero value is ready.
type Judge struct {
	shortage       Shortage
	fineAt, poorAt time.Duration // the last measurement of each kind
	roomyAt        time.Duration // the last without a reason to hurry
}

// Decide gets the time since its first call.
func (j *Judge) Decide(now time.Duration, h Host, guests []Guest) Orders {
	debtors := slices.DeleteFunc(slices.Clone(guests), func(g Guest) bool { return g.excess() <= 0 })
	slices.SortFunc(debtors, func(a, b Guest) int { return cmp.Or(cmp.Compare(b.excess(), a.excess()), cmp.Compare(a.ID, b.ID)) })
	o := Orders{Shortage: j.judgeShortage(now, h, debtors), Headroom: shareHeadroom(h, guests), Wait: TellEvery}
	left, critical := h.Available+h.FreeSwap, h.margin()/2
	if len(debtors) > 0 && left < critical {
		if o.Kill = left < critical/2; o.Kill || !slices.ContainsFunc(debtors, func(g Guest) bool { return g.Stops }) {
			o.Stop = debtors[0]
		}
	}
	if o.Kill {
		o.Wait = afterKill
	} else if slices.ContainsFunc(guests, func(g Guest) bool { return g.Borrowed > 0 }) {
		o.Wait = min(max(time.Duration((left-critical)*1000/fastestGrowth)*time.Millisecond, shortestWait), TellEvery)
	}
	o.Hurry = j.chooseSleepers(now, h, guests)
	if slices.ContainsFunc(guests, func(g Guest) bool { return g.unreserved > 0 }) {
		o.Wait = min(o.Wait, time.Second)
	}
	return o
}

// chooseSleepers begins with the guests that have been awake longest, as many as exceed the offer. They may be busy, so it
// adds another each second if the host lacks memory, and otherwise after the time that a sleep may take.
func (j *Judge) chooseSleepers(now time.Duration, h Host, guests []Guest) (ids []string) {
	excess, step := -cmp.Or(h.Offered, math.MaxInt64), 15*time.Second
	for _, g := range guests {
		excess += g.Reserved + g.unreserved
	}
	if h.IsAwaited || h.isPoor() {
		step = time.Second
	} else if excess <= 0 {
		j.roomyAt = now
		return nil
	}
	further := (now - j.roomyAt) / step
	for _, g := range slices.SortedFunc(slices.Values(guests), func(a, b Guest) int {
		return cmp.Or(cmp.Compare(b.awakeFor, a.awakeFor), cmp.Compare(a.ID, b.ID))
	}) {
		switch {
		case g.unreserved == 0:
		case excess > 0:
			ids, excess = append(ids, g.ID), excess-g.Reserved-g.unreserved
		case further > 0:
			ids, further = append(ids, g.ID), further-1
		}
	}
	return ids
}

func (h Host) isPoor() bool { return h.Available < h.margin()*3/4 }

func (j *Judge) judgeShortage(now time.Duration, h Host, debtors []Guest) Shortage {
	if !h.isPoor() {
		if j.fineAt = now; now-j.poorAt >= relief {
			j.shortage = Shortage{}
		}
		return j.shortage
	}
	j.poorAt = now
	// A guest that had to stop would soon have to stop again.
	j.shortage.IsShort = j.shortage.IsShort || now-j.fineAt >= patience || len(debtors) > 0 && h.Available+h.FreeSwap < h.margin()/2
	if j.shortage.IsShort && !slices.ContainsFunc(debtors, func(g Guest) bool { return g.ID == j.shortage.Sheds }) {
		if at := slices.IndexFunc(debtors, func(g Guest) bool { return g.CanMove }); at >= 0 {
			j.shortage.Sheds = debtors[at].ID
		}
	}
	return j.shortage
}

// shareHeadroom divides what no guest has reserved among those that may borrow. It tells them nothing while the
// host has room for all. The others drop their page cache only on a poor host.
func shareHeadroom(h Host, guests []Guest) map[string]int64 {
	spare, wanted, borrowers := h.Available-h.margin(), int64(0), int64(0)
	for _, g := range guests {
		spare += min(g.excess(), 0)
		if g.Borrowed > 0 {
			wanted, borrowers = wanted+g.Borrowed-max(g.excess(), 0), borrowers+1
		}
	}
	headroom := map[string]int64{}
	for _, g := range guests {
		switch {
		case h.isPoor():
			headroom[g.ID] = h.Available - h.margin()
		case g.Borrowed > 0 && spare < wanted:
			headroom[g.ID] = max(spare/borrowers, -max(g.excess(), 0)) - min(g.excess(), 0)
		}
	}
	return headroom
}

// IsCrowded reports whether further visitors would soon make the host stop a guest.
func (h Host) IsCrowded() bool { return h.Spare() < 0 }
