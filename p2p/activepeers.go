package p2p

import (
	"slices"
	"strings"
	"sync"

	"github.com/libp2p/go-libp2p/core/connmgr"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
)

// activePeers protects a peer from trimming while an application stream to it is open. Otherwise
// the connection manager would cut an SSH session before an idle member, which has gossip streams
// and a place in the DHT.
type activePeers struct {
	conns connmgr.ConnManager
	most  int // limit on protected peers, so that strangers cannot fill a node

	mu      sync.Mutex
	streams map[peer.ID]int
}

// inUseTag is the name of the protection in the connection manager.
const inUseTag = "stream"

func newActivePeers(conns connmgr.ConnManager, most int) *activePeers {
	return &activePeers{conns: conns, most: most, streams: make(map[peer.ID]int)}
}

// addStream counts a stream unless too many peers are protected. If it returns true, the caller
// must call removeStream once when the stream ends.
func (u *activePeers) addStream(p peer.ID) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.streams[p] == 0 {
		if len(u.streams) >= u.most {
			return false
		}
		u.conns.Protect(p, inUseTag)
	}
	u.streams[p]++
	return true
}

func (u *activePeers) removeStream(p peer.ID) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.streams[p]--; u.streams[p] == 0 {
		delete(u.streams, p)
		u.conns.Unprotect(p, inUseTag)
	}
}

// protectsPeer reports whether pid is a protocol of Open, Handle or Bulk, and not in Background.
func (c *Config) protectsPeer(pid protocol.ID) bool {
	name, ours := strings.CutPrefix(string(pid), "/formd/")
	if !ours {
		return false
	}
	name, ours = strings.CutSuffix(name, "/"+c.Network)
	return ours && pid != helloID(c.Network) && name != protoEcho && !slices.Contains(c.Background, name)
}
