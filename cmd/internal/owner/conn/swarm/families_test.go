package swarm

import (
	"slices"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

func TestOnlyALiveNodeWithBothFamiliesLeadsToOneWithoutIPv4(t *testing.T) {
	const four, six = "/ip4/34.1.2.3/tcp/1", "/ip6/2a01:4f8::1/tcp/1"
	got := listBridges([]api.Node{
		{Addrs: []string{four, "/ip6/::1/tcp/1"}}, {Addrs: []string{four + "/p2p-circuit", six}}, {Addrs: []string{six, four}, Live: "dead"}, {Addrs: []string{four, six}},
	})
	if !slices.Equal(got, []string{four, six}) {
		t.Error(got)
	}
}
