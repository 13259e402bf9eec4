package membership

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/crdt/stmt"
)

// A ticket lists its own node first, then others. It has loopback addresses only as a last resort.
func TestTicketAddresses(t *testing.T) {
	id := map[string]string{}
	addr := func(node, host string) string {
		if id[node] == "" {
			id[node] = stmt.KeyOf(nodetest.NewKey(t)).String()
		}
		return "/ip4/" + host + "/tcp/51820/p2p/" + id[node]
	}
	own := []string{addr("a", "192.0.2.1"), addr("a", "10.0.0.1"), addr("a", "127.0.0.1")}
	b := []string{addr("b", "192.0.2.2"), addr("b", "10.0.0.2"), "/ip4/10.0.0.9/tcp/1", "nonsense"}
	c := []string{addr("c", "127.0.0.1"), addr("c", "192.0.2.3")}
	want := []string{own[0], own[1], b[0], c[1], b[1]}
	if got := interleaveAddrs(own, [][]string{c, b}); !slices.Equal(got, want) {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	local := []string{addr("a", "127.0.0.1")}
	if got := interleaveAddrs(local, [][]string{{addr("c", "127.0.0.1")}}); len(got) != 2 {
		t.Errorf("with only loopback addresses: %v, want both", got)
	}
	var many [][]string
	for i := range 30 {
		many = append(many, []string{addr(fmt.Sprint(i), "192.0.2.9"), addr(fmt.Sprint(i), "10.0.0.9")})
	}
	if got := interleaveAddrs(own, many); len(got) != stmt.MaxBootstrap || got[0] != own[0] {
		t.Errorf("with 30 other nodes: %d addresses, first %s; want MaxBootstrap, own address first", len(got), got[0])
	}
}
