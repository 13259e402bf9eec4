package des

import "github.com/formthefog/formation/sim/chance"

// linkCounter counts draws by receiver. It is used for every message, so it is an open-addressing
// table in one piece of memory. The zero value is ready to use.
type linkCounter struct {
	slots []counterSlot // a power of two, at most half in use
	used  int
}

type counterSlot struct {
	of int32
	n  uint32 // 0: the slot is free
}

// increment adds one to the count of i, and returns the new count.
func (t *linkCounter) increment(i int32) uint32 {
	if 2*t.used >= len(t.slots) {
		t.grow()
	}
	c := t.findSlot(i)
	if c.n == 0 {
		c.of = i
		t.used++
	}
	c.n++
	return c.n
}

func (t *linkCounter) findSlot(i int32) *counterSlot {
	mask := uint64(len(t.slots) - 1)
	for at := chance.Mix(0, uint64(uint32(i))); ; at++ {
		if c := &t.slots[at&mask]; c.n == 0 || c.of == i {
			return c
		}
	}
}

func (t *linkCounter) grow() {
	old := t.slots
	t.slots = make([]counterSlot, max(16, 2*len(old)))
	for _, c := range old {
		if c.n > 0 {
			*t.findSlot(c.of) = c
		}
	}
}
