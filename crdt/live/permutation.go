package live

import "math/bits"

// With more than maxStoredRotation peers, the rotation is computed instead of stored.
const maxStoredRotation = 1024

// permutation yields each number below n once, in an order that keys determine. It is a Feistel
// network over the smallest even number of bits, with cycle walking.
type permutation struct {
	n, next int
	keys    [4]uint64
}

func newPermutation(n int, draw func() uint64) permutation {
	t := permutation{n: n}
	for i := range t.keys {
		t.keys[i] = draw()
	}
	return t
}

func (t *permutation) nextIndex() (i int, ok bool) {
	if t.next >= t.n {
		return 0, false
	}
	half := (bits.Len(uint(t.n-1)) + 1) / 2
	mask := uint64(1)<<half - 1
	x := uint64(t.next)
	t.next++
	for {
		l, r := x>>half, x&mask
		for _, k := range t.keys {
			l, r = r, l^(mixBits(r^k)&mask)
		}
		if x = l<<half | r; x < uint64(t.n) {
			return int(x), true
		}
	}
}

// mixBits is the finaliser of SplitMix64.
func mixBits(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
