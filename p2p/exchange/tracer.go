package exchange

import (
	"fmt"

	"github.com/ipfs/boxo/bitswap/message"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/multiformats/go-multihash"
)

// bitswapTracer reports peers that send bitswap messages that no honest peer sends. The library
// limits the cost of such messages, but does not identify the sender.
type bitswapTracer struct {
	broke func(p peer.ID, err error)
}

func (w bitswapTracer) MessageReceived(from peer.ID, m message.BitSwapMessage) {
	list := m.Wantlist()
	if len(list) > maxQueuedWants {
		w.broke(from, fmt.Errorf("%w: %d wants in one message", ErrProtocol, len(list)))
		return
	}
	for _, e := range list {
		if e.Cid.Prefix().MhType == multihash.IDENTITY {
			w.broke(from, fmt.Errorf("%w: want for an identity CID, which contains its own data", ErrProtocol))
			return
		}
	}
}

func (bitswapTracer) MessageSent(peer.ID, message.BitSwapMessage) {}
