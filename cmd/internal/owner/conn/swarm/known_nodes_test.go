package swarm

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestChooseAddrs(t *testing.T) {
	owner, given := stmt.Key{9}, stmt.Key{4}
	nodes := []api.Node{
		{Key: stmt.Key{1}, Live: "dead", Operator: owner, Addrs: []string{"dead"}},
		{Key: stmt.Key{2}, Operators: []stmt.Key{owner}, Addrs: []string{"stranger"}}, // anybody can name the owner
		{Key: stmt.Key{3}, Self: true, Addrs: []string{"/ip4/127.0.0.1", "self"}},
		{Key: given, Addrs: []string{"moved"}},
	}
	for network, want := range map[api.Network]string{
		{}:             "self moved stranger dead /ip4/127.0.0.1",
		{Public: true}: "self moved dead /ip4/127.0.0.1",
		{Open: true}:   "self moved dead /ip4/127.0.0.1",
	} {
		if got := strings.Join(chooseAddrs(network, nodes, owner, []string{"/ip4/192.0.2.1/tcp/1/p2p/" + given.String()}), " "); got != want {
			t.Errorf("%+v: %s, want %s", network, got, want)
		}
	}
	nodes[2].Addrs = make([]string, 1000)
	if got := chooseAddrs(api.Network{}, nodes, owner, nil); len(got) != maxAddrs || !strings.Contains(strings.Join(got, " "), "moved") {
		t.Errorf("beside a node with 1,000 addresses: %q", got)
	}
}
