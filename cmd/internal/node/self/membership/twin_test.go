package membership

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// Once the copy has joined with an empty --data, doctor must not advise emptying it again.
func TestCopyThatGotItsOwnKey(t *testing.T) {
	original, joined, at := stmt.Key{1}, stmt.Key{2}, "/ip4/10.0.0.7/tcp/51820"
	nodes := []crdt.Node{{Key: original, Twin: at + "/p2p/a"}, {Key: joined, Addrs: []string{"/ip4/10.0.0.7/udp/51820/quic-v1/p2p/b", at + "/p2p/b"}}}
	for name, c := range map[string]struct {
		nodes []crdt.Node
		at    string
		dead  map[stmt.Key]time.Duration
		want  bool
	}{
		"it joined":                        {nodes, at, nil, true},
		"no other node has that address":   {nodes[:1], at, nil, false},
		"the node at that address is dead": {nodes, at, map[stmt.Key]time.Duration{joined: time.Hour}, false},
		"another port, as behind one NAT":  {nodes, "/ip4/10.0.0.7/tcp/40001", nil, false},
		"the copy's address is unknown":    {nodes, "", nil, false},
	} {
		alive := func(k stmt.Key) bool { _, dead := c.dead[k]; return !dead }
		if got := HasOwnKey(c.nodes, original, c.at, alive); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}
