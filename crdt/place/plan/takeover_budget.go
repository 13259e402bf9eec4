package plan

import (
	"slices"
	"time"
)

// These limits apply to one node in one minute. They keep the reboot of one network switch from
// moving the whole fleet.
const (
	// TakeoverBudget is the number of slots that a node may take over from dead or failed nodes.
	TakeoverBudget = 12
	// RepairBytes is the total size of the packs that a node may start to fetch for takeovers. One
	// pack of any size is allowed in each minute.
	RepairBytes = 2 << 30
	// A pack of unknown size is charged guessedPackBytes until its size is known, which is soon. At
	// most maxGuesses such fetches may start within guessWindow.
	guessedPackBytes = 256 << 20
	maxGuesses       = 2
	guessWindow      = 10 * time.Second
)

// Repair is one charge to the budget: work that a node did because another node died or failed.
type Repair struct {
	At    time.Duration
	Slot  bool   // the node took over a slot
	Pack  string // the pack that it started to fetch; empty if none
	Bytes int64  // size of the pack
	Guess bool   // Bytes is a guess
}

// fetchCost returns the bytes to charge for fetching pack, and whether that number is a guess.
func (p *planner) fetchCost(pack string) (bytes int64, guess bool) {
	s := p.Packs[pack]
	if s.State == Complete || s.State == Fetching || p.wanted[pack] {
		return 0, false
	}
	if i := slices.IndexFunc(p.out.Timers.Repairs, func(r Repair) bool { return r.Pack == pack }); i >= 0 {
		p.wakeAt(p.out.Timers.Repairs[i].At + time.Minute) // the charge expires then
		return 0, false
	}
	if s.Bytes > 0 {
		return s.Bytes, false
	}
	return guessedPackBytes, true
}

// repairDue returns the earliest time at which the budget allows another repair that needs pack.
// slot is true if the repair takes over a slot. A result up to Now means that it is allowed now.
func (p *planner) repairDue(slot bool, pack string) time.Duration {
	bytes, guess := p.fetchCost(pack)
	var slots, spent int64
	var due time.Duration
	var guessed []time.Duration
	for _, r := range p.out.Timers.Repairs {
		if r.Slot {
			slots++
		}
		if r.Guess {
			guessed = append(guessed, r.At)
		}
		spent += r.Bytes
	}
	if guess && len(guessed) >= maxGuesses {
		due = guessed[len(guessed)-maxGuesses] + guessWindow
	}
	for _, r := range p.out.Timers.Repairs { // oldest first
		tooMany := slot && slots >= TakeoverBudget
		tooMuch := bytes > 0 && spent > 0 && spent+bytes > RepairBytes
		if !tooMany && !tooMuch {
			break
		}
		due = max(due, r.At+time.Minute)
		if r.Slot {
			slots--
		}
		spent -= r.Bytes
	}
	return due
}

func (p *planner) chargeRepair(slot bool, pack string) {
	r := Repair{At: p.Now, Slot: slot}
	if r.Bytes, r.Guess = p.fetchCost(pack); r.Bytes > 0 {
		r.Pack = pack
	}
	p.out.Timers.Repairs = append(p.out.Timers.Repairs, r)
}

// replaceGuesses replaces guessed pack sizes in the budget with those that are known by now.
func (p *planner) replaceGuesses() {
	for i, r := range p.out.Timers.Repairs {
		if b := p.Packs[r.Pack].Bytes; r.Pack != "" && b > 0 {
			p.out.Timers.Repairs[i].Bytes, p.out.Timers.Repairs[i].Guess = b, false
		}
	}
}
