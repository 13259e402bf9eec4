package download

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/store/internal/chunks"
)

// hedgeDelay is how long to wait for one peer before also asking the next.
const hedgeDelay = 500 * time.Millisecond

// Description collects and verifies all blocks of a pack except its leaves.
type Description interface {
	// Add verifies and copies the next block.
	Add(block []byte) error
	IsComplete() bool
	// EntryRoots returns the pack's images in the order of the peer's bitmaps.
	EntryRoots() []cid.Cid
}

// FirstPeer is the peer that described the pack, with its open stream and its leaf bitmaps.
type FirstPeer struct {
	from   peer.ID
	stream Stream
	have   map[cid.Cid][]byte
	others []peer.ID
}

// Close closes the peer's stream.
func (f *FirstPeer) Close() error { return f.stream.Close() }

type describeResult struct {
	FirstPeer
	d   Description
	err error
}

// maxMembers limits how many connected members are asked for a pack without a known provider.
const maxMembers = 32

// randomMembers returns connected peers to ask when no known provider has the pack. Provider lists
// are incomplete: a node record names only some of the node's packs, and a DHT record expires or is
// lost with the node that stored it.
func (j *Job) randomMembers() []peer.ID {
	f, ok := j.Network.(interface{ Peers() []peer.ID })
	if !ok {
		return nil
	}
	all := slices.Clone(f.Peers())
	rand.Shuffle(len(all), func(a, b int) { all[a], all[b] = all[b], all[a] })
	return all[:min(len(all), maxMembers)]
}

// Describe returns the first complete and valid description that a peer sends. It asks the peers
// that callers named, then the providers that the network finds, and last the connected members. A
// slow peer does not delay the next one by more than hedgeDelay. While a peer is busy, Describe waits and asks again.
func (j *Job) Describe(ctx context.Context, newDescription func() Description) (Description, *FirstPeer, error) {
	began := time.Now()
	for refusals := 0; ; refusals++ {
		d, first, err := j.askPeers(ctx, newDescription)
		if !errors.Is(err, ErrBusy) || time.Since(began) > maxBusyStalls*j.Stall {
			return d, first, err
		}
		if !waitForTurn(ctx, refusals) {
			return nil, nil, ctx.Err()
		}
	}
}

// askPeers asks each peer once. It returns ErrBusy instead of ErrNoPeer if one of them was busy.
func (j *Job) askPeers(ctx context.Context, newDescription func() Description) (Description, *FirstPeer, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	found := make(chan []peer.ID, 1)
	go func() {
		peers, err := j.Network.Providers(ctx, j.Root)
		if err != nil {
			j.Log.Debug("no providers", "pack", j.Root, "err", err)
		}
		found <- peers
	}()
	queue := j.NamedPeers()
	asked := map[peer.ID]bool{}
	answers := make(chan describeResult)
	running, searching, asking := 0, true, false // asking: the members have been queued
	timer := time.NewTimer(0)
	defer timer.Stop()
	var reasons []error
	for {
		select {
		case <-ctx.Done():
			return nil, nil, ctx.Err()
		case peers := <-found:
			searching = false
			queue = append(queue, peers...)
			timer.Reset(0)
		case a := <-answers:
			running--
			if a.err == nil {
				return a.d, &a.FirstPeer, nil
			}
			reasons = append(reasons, fmt.Errorf("peer %s: %w", a.from, a.err))
			timer.Reset(0)
		case <-timer.C:
			for len(queue) > 0 && asked[queue[0]] {
				queue = queue[1:]
			}
			if len(queue) > 0 {
				p := queue[0]
				queue, asked[p] = queue[1:], true
				running++
				go func() {
					a := j.describeFrom(ctx, p, newDescription())
					select {
					case answers <- a:
					case <-ctx.Done():
						if a.stream != nil {
							a.stream.Close()
						}
					}
				}()
				timer.Reset(hedgeDelay)
			}
		}
		if running > 0 || searching || slices.ContainsFunc(queue, func(p peer.ID) bool { return !asked[p] }) {
			continue
		}
		if asking && slices.ContainsFunc(reasons, isBusy) {
			return nil, nil, ErrBusy
		}
		if asking {
			return nil, nil, errors.Join(ErrNoPeer, errors.Join(reasons...))
		}
		asking = true
		queue = j.randomMembers()
		timer.Reset(0)
	}
}

// describeFrom asks one peer. On success the stream outlives ctx, to be reused for leaves.
func (j *Job) describeFrom(ctx context.Context, p peer.ID, d Description) (a describeResult) {
	defer panics.Contain(panics.Stream, func(err error) { a.err = err })
	a.from, a.d = p, d
	b, err := j.Network.Bulk(ctx, p)
	if err != nil {
		a.err = err
		return a
	}
	have, others, err := b.Describe(ctx, j.Root, func(data []byte) (bool, error) {
		if err := d.Add(data); err != nil {
			return false, err
		}
		return d.IsComplete(), nil
	})
	if err == nil && !d.IsComplete() {
		err = fmt.Errorf("%w: the peer lacks some of the pack's nodes", chunks.ErrIncomplete)
	}
	if err != nil {
		j.reportIfDishonest(p, err)
		a.err = errors.Join(err, b.Close())
		return a
	}
	a.stream, a.others, a.have = b, others, map[cid.Cid][]byte{}
	for i, root := range d.EntryRoots() {
		if i < len(have) {
			a.have[root] = have[i]
		}
	}
	return a
}
