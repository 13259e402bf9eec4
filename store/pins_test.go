package store

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/internal/testing/testwait"
)

// A fetch pins if a caller that wants the pin is still waiting, and never removes a pin.
func TestFetchPinsOnlyOnRequest(t *testing.T) {
	type caller struct{ noPin, leaves bool }
	for name, tc := range map[string]struct {
		before  bool // pinned by its user
		callers []caller
		want    bool
	}{
		"one caller, no pin":         {false, []caller{{noPin: true}}, false},
		"one caller that pins":       {false, []caller{{}}, true},
		"pinned before":              {true, []caller{{noPin: true}}, true},
		"second caller pins":         {false, []caller{{noPin: true}, {}}, true},
		"first caller pins":          {false, []caller{{}, {noPin: true}}, true},
		"pinning caller cancels":     {false, []caller{{noPin: true}, {leaves: true}}, false},
		"other caller cancels":       {false, []caller{{}, {noPin: true, leaves: true}}, true},
		"one of two pinners cancels": {false, []caller{{leaves: true}, {}, {noPin: true}}, true},
	} {
		t.Run(name, func(t *testing.T) {
			net, origin, node := newOriginAndNode(t)
			c := packOf(t, origin, "one", randomBytes(41, 100<<10))
			if tc.before {
				check(t, node.Pin(t.Context(), c))
			}
			goOn := make(chan struct{}) // blocks all data until every caller has joined and some have left
			net.get("origin").tamper = func(_ cid.Cid, _ int, data []byte) ([]byte, error) {
				<-goOn
				return data, nil
			}
			var all sync.WaitGroup
			var left []*fetchJob
			for _, who := range tc.callers {
				opts := FetchOptions{From: []peer.ID{"origin"}, NoPin: who.noPin}
				j, _, err := node.joinFetch(c, opts)
				check(t, err)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				if who.leaves {
					left = append(left, j)
					cancel()
				}
				all.Go(func() {
					if _, err := j.wait(ctx, opts); (err != nil) != who.leaves {
						t.Error(err)
					}
				})
			}
			for _, j := range left {
				testwait.Until(t, 10*time.Second, "callers leave", func() bool {
					j.mu.Lock()
					defer j.mu.Unlock()
					return j.callers == len(tc.callers)-len(left)
				})
			}
			close(goOn)
			all.Wait()
			pins, err := node.Pins(t.Context())
			if err != nil || len(pins) == 1 != tc.want {
				t.Errorf("pins %v, %v", pins, err)
			}
			if whole, err := node.Complete(t.Context(), c); err != nil || !whole {
				t.Errorf("complete: %v, %v", whole, err)
			}
		})
	}
}
