package des

import (
	"math/rand/v2"
	"time"

	"github.com/formthefog/formation/sim/chance"
)

// Each use of randomness has its own number, so that no two share a stream. All hashes depend on
// these values: only append.
const (
	useNode = iota + 1
	useLink
	useDelay
	useKey
	useConnections
	useDetector
	useWorld
	useAuthor
	useClock
	useVoters
	useRelay
	useRegion
	usePack
	useAgain
	useRouter
	useVersion
	useBring
)

// Range is a range of durations to draw from, both ends included.
type Range struct{ Min, Max time.Duration }

func (r Range) draw(rng *rand.Rand) time.Duration {
	return chance.Between(r.Min, r.Max, rng)
}

func (r Range) fromHash(h uint64) time.Duration {
	return r.Min + time.Duration(chance.Unit(h)*float64(max(0, r.Max-r.Min)))
}
