package doctor

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/p2p"
)

// A peer with a wrong clock is logged once a minute, with both times. Others are asked rarely.
func TestClockWatch(t *testing.T) {
	wrong, right, client := peer.ID("wrong"), peer.ID("right"), peer.ID("client")
	asked := map[peer.ID]int{}
	skew := -24 * time.Hour
	var told []string
	var log bytes.Buffer
	start := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	now := start
	connected := start
	c := &clockWatch{
		peers: func() []p2p.PeerInfo {
			return []p2p.PeerInfo{{ID: wrong}, {ID: right, Since: connected}, {ID: client, Client: true}}
		},
		ask: func(_ context.Context, p peer.ID) (time.Duration, error) {
			asked[p]++
			if p == wrong {
				return skew, nil
			}
			return time.Second, nil
		},
		onChange: func(p peer.ID, here, there string, differs bool) {
			told = append(told, fmt.Sprint(string(p), " ", differs))
		},
		now: func() time.Time { return now }, log: slog.New(slog.NewTextHandler(&log, nil)),
	}
	for ; now.Before(start.Add(5 * time.Minute)); now = now.Add(clockPollInterval) {
		c.pollPeers(t.Context(), now)
	}
	if asked[wrong] != 5 || asked[right] != 1 || asked[client] != 0 {
		t.Errorf("clock requests per peer in five minutes: %v", asked)
	}
	want := "this host's clock shows 2026-03-01T12:00:00Z, and the peer's shows 2026-02-28T12:00:00Z"
	if said := log.String(); strings.Count(said, want) != 1 || strings.Count(said, "\n") != 5 {
		t.Errorf("want %q in\n%s", want, said)
	}
	skew, connected = 0, now
	c.pollPeers(t.Context(), now.Add(wrongClockRecheckInterval))
	if asked[right] != 2 {
		t.Errorf("a peer that reconnected was asked for its clock %d times, want 2", asked[right])
	}
	if got, want := strings.Join(told, ", "), "wrong true, wrong false"; got != want {
		t.Errorf("the history received %q, want %q", got, want)
	}
}

// Only a node that differs from most of its peers has an offset.
func TestMajorityOffset(t *testing.T) {
	const h = time.Hour
	for _, tt := range []struct {
		name  string
		skews []time.Duration
		want  time.Duration
	}{
		{"no peer answers", nil, 0},
		{"the only peer differs", []time.Duration{h}, -h},
		{"one of two is ahead", []time.Duration{0, h}, 0},
		{"one of two is behind", []time.Duration{0, -h}, 0},
		{"one is ahead and one behind", []time.Duration{h, -h}, 0},
		{"this host is ahead", []time.Duration{-h, -2 * h}, h},
		{"this host and a peer are behind", []time.Duration{h, 0, h}, -h},
	} {
		turns := map[peer.ID]peerClock{"silent": {}}
		for i, skew := range tt.skews {
			turns[peer.ID(fmt.Sprint(i))] = peerClock{skew: skew, answered: true}
		}
		if got := majorityOffset(turns); got != tt.want {
			t.Errorf("%s: %s, want %s", tt.name, got, tt.want)
		}
	}
}
