package exchange

import (
	"github.com/ipfs/boxo/bitswap"
	"github.com/ipfs/boxo/bitswap/client"
	"github.com/ipfs/boxo/bitswap/network/bsnet"
	"github.com/libp2p/go-libp2p/core/protocol"
	rcmgr "github.com/libp2p/go-libp2p/p2p/host/resource-manager"
)

// bitswapStreams is how many bitswap streams one peer may have open. The server opens one for each
// message, and counts a block as sent even if the stream was reset. A low limit, such as the
// default of about 75, therefore loses blocks permanently.
const bitswapStreams = 4096

// maxQueuedWants is the most wants that a peer may have outstanding; the server silently drops
// more. The library's default is 1,024.
const maxQueuedWants = 4096

// targetMessage is the server's preferred message size: a few blocks, since each message costs a
// stream. workers is how many messages it sends at once. Their product, 4 MiB, limits the client's
// memory and a slow peer's wait for its next block, which at 1 MB/s is well below the stall
// timeout.
const (
	targetMessage = 1 << 20
	workers       = 4
)

// answerTimeout returns how long the client waits for a block before it assumes that the peer lacks
// the block. The library's minimum is 50 ms, which a busy peer exceeds. The session then drops that
// peer, and never asks again if it was the only one. Half the stall timeout leaves time to ask
// another peer.
func answerTimeout() *client.DontHaveTimeoutConfig {
	cfg := client.DefaultDontHaveTimeoutConfig()
	cfg.MinTimeout = defaultStall / 2
	return cfg
}

// bitswapOptions were measured on one host: a third faster, and 10 MiB smaller at the client, than
// 8 workers with 512 KiB messages.
func bitswapOptions() []bitswap.Option {
	return []bitswap.Option{
		bitswap.MaxOutstandingBytesPerPeer(16 << 20),
		bitswap.TaskWorkerCount(workers),
		bitswap.EngineTaskWorkerCount(workers),
		bitswap.MaxQueuedWantlistEntriesPerPeer(maxQueuedWants),
		bitswap.WithTargetMessageSize(targetMessage),
		bitswap.WithoutDuplicatedBlockStats(),
		bitswap.WithClientOption(client.WithDontHaveTimeoutConfig(answerTimeout())),
	}
}

// Limits raises the resource limits that bitswap and bulk streams need, and leaves the others:
//
//	limits := rcmgr.PartialLimitConfig{}
//	exchange.Limits(&limits, network)
//	rcmgr.NewResourceManager(rcmgr.NewFixedLimiter(limits.Build(rcmgr.DefaultLimits.AutoScale())))
func Limits(cfg *rcmgr.PartialLimitConfig, network string) {
	if cfg.Protocol == nil {
		cfg.Protocol = map[protocol.ID]rcmgr.ResourceLimits{}
	}
	if cfg.ProtocolPeer == nil {
		cfg.ProtocolPeer = map[protocol.ID]rcmgr.ResourceLimits{}
	}
	for _, p := range bitswapProtocols(network) {
		cfg.Protocol[p] = streamLimits(4*bitswapStreams, 1<<30)
		cfg.ProtocolPeer[p] = streamLimits(bitswapStreams, 256<<20)
	}
	// The peer and system scopes count streams too, and the smallest limit applies.
	cfg.PeerDefault.Streams = 2 * bitswapStreams
	cfg.PeerDefault.StreamsInbound = bitswapStreams + 512
	cfg.PeerDefault.StreamsOutbound = bitswapStreams + 512
	cfg.System.Streams = 8 * bitswapStreams
	cfg.System.StreamsInbound = 4*bitswapStreams + 2048
	cfg.System.StreamsOutbound = 4*bitswapStreams + 2048
	cfg.Transient.Streams = bitswapStreams
	cfg.Transient.StreamsInbound = bitswapStreams
	cfg.Transient.StreamsOutbound = bitswapStreams
}

func streamLimits(n, memory int) rcmgr.ResourceLimits {
	return rcmgr.ResourceLimits{
		Streams: rcmgr.LimitVal(n), StreamsInbound: rcmgr.LimitVal(n), StreamsOutbound: rcmgr.LimitVal(n),
		Memory: rcmgr.LimitVal64(memory),
	}
}

func bitswapProtocols(network string) []protocol.ID {
	out := make([]protocol.ID, 0, 4)
	for _, p := range []protocol.ID{bsnet.ProtocolBitswap, bsnet.ProtocolBitswapOneOne, bsnet.ProtocolBitswapOneZero, bsnet.ProtocolBitswapNoVers} {
		out = append(out, Prefix(network)+p)
	}
	return out
}
