package admin

import (
	"slices"
	"testing"
)

func TestTicketNamesEachNetworkOfANodeFirst(t *testing.T) {
	addrs := []string{"/ip4/10.0.1.15/tcp/1", "/ip4/10.0.1.15/udp/1/quic-v1", "/ip4/10.77.0.1/tcp/1", "/ip6/fd00::1/tcp/1", "/ip4/127.0.0.1/tcp/1"}
	if got := orderForTicket(addrs); !slices.Equal(got, []string{addrs[0], addrs[2], addrs[3], addrs[1]}) {
		t.Error(got)
	}
}
