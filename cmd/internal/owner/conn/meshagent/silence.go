package meshagent

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/wg"
)

// ErrSilent means that the replica recently did not answer on the mesh. The mesh agent keeps trying it.
var ErrSilent = errors.New("it has not answered on the mesh recently")

const (
	// silenceMemory is how long a peer counts as silent.
	silenceMemory = time.Minute
	// minUnansweredPings is the number of unanswered pings that makes a peer silent.
	minUnansweredPings = 4
	// Limits on remembered silent peers, on concurrent retries, and on the duration of one retry.
	maxSilent    = 256
	maxRetries   = 16
	retryTimeout = 30 * time.Second
)

// silenceTracker remembers peers that did not answer, so that clients do not wait for them again.
// It is pure and not safe for concurrent use. The zero value is ready to use.
type silenceTracker struct {
	peers map[wg.Key]silentPeer
}

type silentPeer struct {
	since     time.Duration
	handshake time.Time // the peer's latest handshake when it became silent
}

func (s *silenceTracker) markSilent(key wg.Key, now time.Duration, handshake time.Time) {
	if s.peers == nil {
		s.peers = map[wg.Key]silentPeer{}
	}
	if _, known := s.peers[key]; !known && len(s.peers) >= maxSilent {
		byAge := func(a, b wg.Key) int { return cmp.Compare(s.peers[a].since, s.peers[b].since) }
		delete(s.peers, slices.MinFunc(slices.Collect(maps.Keys(s.peers)), byAge)) // any of the equally old entries may go
	}
	s.peers[key] = silentPeer{now, handshake}
}

// isSilent reports whether a peer counts as silent. It removes an entry that has expired, or whose
// peer has made a handshake since.
func (s *silenceTracker) isSilent(key wg.Key, now time.Duration, handshake time.Time) bool {
	o, ok := s.peers[key]
	if ok && now-o.since < silenceMemory && handshake.Equal(o.handshake) {
		return true
	}
	delete(s.peers, key)
	return false
}

func (s *silenceTracker) markAnswering(key wg.Key) { delete(s.peers, key) }

// lastHandshake returns the time of the peer's latest handshake, or zero if none is known.
func (m *Mesh) lastHandshake(key wg.Key) time.Time {
	peers, err := m.device.Peers()
	if err != nil {
		m.cfg.Log.Debug("mesh: cannot read handshakes", "err", err)
	}
	for _, p := range peers {
		if p.Key == key {
			return p.Handshake
		}
	}
	return time.Time{}
}

// isSilent reports whether a peer recently did not answer, and if so schedules a retry.
func (m *Mesh) isSilent(p Peer) bool {
	key := wg.Key(p.Key)
	m.mu.Lock()
	_, noted := m.silence.peers[key]
	m.mu.Unlock()
	if !noted {
		return false
	}
	handshake := m.lastHandshake(key)
	m.mu.Lock()
	is := m.silence.isSilent(key, m.cfg.Now(), handshake)
	m.mu.Unlock()
	if is {
		m.scheduleRetry(p)
	}
	return is
}

// silentPeers reports for each of the device's peers whether it is silent.
func (m *Mesh) silentPeers(have []wg.Status) map[wg.Key]bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := map[wg.Key]bool{}
	for _, p := range have {
		out[p.Key] = m.silence.isSilent(p.Key, m.cfg.Now(), p.Handshake)
	}
	return out
}

func (m *Mesh) scheduleRetry(p Peer) {
	wakeup.TryPut(m.retry, p) // unless enough retries are queued
}

// recordPingResult updates the peer's silence after an attempt with the given number of pings.
func (m *Mesh) recordPingResult(key wg.Key, echoes int, err error) {
	var handshake time.Time
	if err != nil {
		handshake = m.lastHandshake(key)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case err == nil:
		m.silence.markAnswering(key)
	case echoes >= minUnansweredPings:
		m.silence.markSilent(key, m.cfg.Now(), handshake)
	}
}

// retrySilentPeers pings silent peers until ctx ends. A peer that answers is no longer silent.
func (m *Mesh) retrySilentPeers(ctx context.Context) {
	var tries sync.WaitGroup
	defer tries.Wait()
	tried := map[wg.Key]bool{}
	done := make(chan wg.Key, maxRetries)
	for {
		retry := m.retry
		if len(tried) >= maxRetries {
			retry = nil
		}
		select {
		case <-ctx.Done():
			return
		case key := <-done:
			delete(tried, key)
		case p := <-retry:
			key := wg.Key(p.Key)
			if tried[key] {
				continue
			}
			tried[key] = true
			tries.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, retryTimeout)
				defer cancel()
				echoes, err := m.pingUntilAnswered(ctx, p.Address6)
				m.recordPingResult(key, echoes, err)
				done <- key // the buffer has room for every retry
			})
		}
	}
}
