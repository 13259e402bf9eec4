package download

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/libp2p/go-libp2p/core/network"

	"github.com/formthefog/formation/internal/wakeup"
)

// ErrBusy is exported as store.ErrBusy.
var ErrBusy = errors.New("the peers that may have it stay busy with other transfers; try again")

const (
	firstBusyPause = 50 * time.Millisecond
	maxBusyPause   = 2 * time.Second
	// maxBusyStalls is how many times Job.Stall a download waits for busy peers. Without a limit, a peer could hold it up for ever.
	maxBusyStalls = 30
)

// isBusy reports whether err means that one of the two sides has no stream to spare. That tells nothing about what the
// peer has.
func isBusy(err error) bool {
	reset, isReset := errors.AsType[*network.StreamError](err)
	return isReset && reset.ErrorCode == network.StreamResourceLimitExceeded || errors.Is(err, network.ErrResourceLimitExceeded)
}

// waitForTurn pauses before a busy peer is asked again, the longer the more refusals there were. It reports false if ctx ends.
func waitForTurn(ctx context.Context, refusals int) bool {
	pause := min(firstBusyPause<<min(refusals, 10), maxBusyPause)
	return wakeup.Sleep(ctx, pause/2+rand.N(pause/2))
}
