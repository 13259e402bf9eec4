package store

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/p2p/panics"
)

// hedgeDelay is how long to wait for one peer before also asking the next.
const hedgeDelay = 500 * time.Millisecond

// loadDescription reads the pack's nodes from this store or, if any is missing, from a peer.
func (j *fetchJob) loadDescription(ctx context.Context) (*description, *FirstPeer, error) {
	d := newDescription(j.root, j.s.cfg.MaxPack)
	whole, err := j.s.describeLocal(ctx, d)
	if err != nil {
		return nil, nil, err
	}
	if whole {
		return d, nil, nil
	}
	if j.fetcher == nil {
		return nil, nil, fmt.Errorf("%w: there is no network", ErrNoPeer)
	}
	return j.describeRemote(ctx)
}

// describeLocal returns false if a node is missing or damaged and must come from a peer.
func (s *Store) describeLocal(ctx context.Context, d *description) (bool, error) {
	for {
		w, ok := d.nextWanted()
		if !ok {
			return true, nil
		}
		if err := ctx.Err(); err != nil {
			return false, err
		}
		data, err := s.readWanted(w)
		if errors.Is(err, ErrNotFound) || errors.Is(err, ErrCorrupt) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
		if err := d.Add(data); err != nil {
			return false, err
		}
	}
}

// FirstPeer is the peer that described the pack, with its open stream and its leaf bitmaps.
type FirstPeer struct {
	from   peer.ID
	stream Bulk
	have   map[cid.Cid][]byte
	others []peer.ID
}

type describeResult struct {
	FirstPeer
	d   *description
	err error
}

// maxMembers limits how many connected members are asked for a pack without a known provider.
const maxMembers = 32

// randomMembers returns connected peers to ask when no known provider has the pack. Provider lists
// are incomplete: a node record names only some of the node's packs, and a DHT record expires or is
// lost with the node that stored it.
func (j *fetchJob) randomMembers() []peer.ID {
	f, ok := j.fetcher.(interface{ Peers() []peer.ID })
	if !ok {
		return nil
	}
	all := slices.Clone(f.Peers())
	rand.Shuffle(len(all), func(a, b int) { all[a], all[b] = all[b], all[a] })
	return all[:min(len(all), maxMembers)]
}

// Describe returns the first complete and valid description that a peer sends. It asks the peers
// that callers named, then the providers that the network finds, and last the connected members. A
// slow peer does not delay the next one by more than hedgeDelay.
func (j *fetchJob) describeRemote(ctx context.Context) (*description, *FirstPeer, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	found := make(chan []peer.ID, 1)
	go func() {
		peers, err := j.fetcher.Providers(ctx, j.root)
		if err != nil {
			j.s.log.Debug("no providers", "pack", j.root, "err", err)
		}
		found <- peers
	}()
	queue := j.namedPeers()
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
					a := j.describeFrom(ctx, p)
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
		if running > 0 || searching || !allAsked(queue, asked) {
			continue
		}
		if asking {
			return nil, nil, errors.Join(ErrNoPeer, errors.Join(reasons...))
		}
		asking = true
		queue = j.randomMembers()
		timer.Reset(0)
	}
}

func allAsked(queue []peer.ID, asked map[peer.ID]bool) bool {
	for _, p := range queue {
		if !asked[p] {
			return false
		}
	}
	return true
}

// describeFrom asks one peer. On success the stream outlives ctx, to be reused for leaves.
func (j *fetchJob) describeFrom(ctx context.Context, p peer.ID) (a describeResult) {
	defer panics.Contain(panics.Stream, func(err error) { a.err = err })
	a.from = p
	b, err := j.fetcher.Bulk(ctx, p)
	if err != nil {
		a.err = err
		return a
	}
	a.d = newDescription(j.root, j.s.cfg.MaxPack)
	have, others, err := b.Describe(ctx, j.root, func(data []byte) (bool, error) {
		if err := a.d.Add(data); err != nil {
			return false, err
		}
		_, more := a.d.nextWanted()
		return !more, nil
	})
	if _, more := a.d.nextWanted(); err == nil && more {
		err = fmt.Errorf("%w: it does not have all of the pack's nodes", ErrIncomplete)
	}
	if err != nil {
		j.reportIfDishonest(p, err)
		a.err = errors.Join(err, b.Close())
		return a
	}
	a.stream, a.others, a.have = b, others, map[cid.Cid][]byte{}
	for i, e := range a.d.entries {
		if i < len(have) {
			a.have[e.Root] = have[i]
		}
	}
	return a
}
