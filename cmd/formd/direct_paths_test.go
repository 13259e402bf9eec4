package main

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// Two nodes behind NATs meet through a relay and then connect directly.
func TestRelayedConnectionsBecomeDirect(t *testing.T) {
	t.Parallel()
	in := newInternet(t, "")
	for _, c := range []struct{ from, to *proc }{{in.a, in.b}, {in.b, in.a}} {
		testwait.UntilNil(t, time.Minute, "a direct connection", func() error {
			peers, err := c.from.local.Peers(t.Context())
			if err != nil {
				return err
			}
			i := slices.IndexFunc(peers, func(p api.Peer) bool { return p.ID == c.to.key.String() })
			if i < 0 {
				return fmt.Errorf("%s is no peer", c.to.key)
			}
			if p := peers[i]; !p.Direct || p.Transport != "quic-v1" {
				return fmt.Errorf("direct: %v, by %s, at %v", p.Direct, p.Transport, p.Addrs)
			}
			return nil
		})
	}
	t.Logf("the connection was direct %s after the nodes joined", time.Since(in.joined).Round(time.Millisecond))
}
