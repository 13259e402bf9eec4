package p2p

import (
	"slices"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/protocol"
	rcmgr "github.com/libp2p/go-libp2p/p2p/host/resource-manager"
	ma "github.com/multiformats/go-multiaddr"
)

const (
	tunnelsPerPeer = 1024
	// tunnelsOverQUIC is below the 256 streams that the library lets each side of a QUIC connection open.
	tunnelsOverQUIC = 192
	// streamWindow is the memory that the multiplexer reserves for a stream, also for an idle one.
	streamWindow = 256 << 10
)

// addTunnelLimits makes room for the streams of Config.Tunnels. A protocol reaches its limit before the
// memory of its peer or the node is used up, so a crowd of visitors cannot block probes or copies.
func addTunnelLimits(limits rcmgr.ConcreteLimitConfig, protocols []string, network string) rcmgr.ConcreteLimitConfig {
	if len(protocols) == 0 {
		return limits
	}
	has := limits.ToPartialLimitConfig()
	out := rcmgr.PartialLimitConfig{Protocol: map[protocol.ID]rcmgr.ResourceLimits{}, ProtocolPeer: map[protocol.ID]rcmgr.ResourceLimits{}}
	out.PeerDefault.Memory = has.PeerDefault.Memory + tunnelsPerPeer*streamWindow
	out.System.Memory = has.System.Memory + tunnelsPerPeer*streamWindow
	total := min(tunnelsPerPeer+rcmgr.LimitVal(has.System.Memory/2/streamWindow), has.System.StreamsInbound/2)
	for _, name := range protocols {
		id := protocolID(name, network)
		out.Protocol[id] = rcmgr.ResourceLimits{Streams: total, StreamsInbound: total, StreamsOutbound: total}
		out.ProtocolPeer[id] = rcmgr.ResourceLimits{Streams: tunnelsPerPeer, StreamsInbound: tunnelsPerPeer, StreamsOutbound: tunnelsPerPeer}
	}
	return out.Build(limits)
}

// isCrowdedQUIC reports whether further tunnels on c would make the node's own streams wait.
func isCrowdedQUIC(c network.Conn) bool {
	if isRelayed(c) || !hasProtocol(c.RemoteMultiaddr(), ma.P_QUIC_V1) {
		return false
	}
	own := slices.DeleteFunc(c.GetStreams(), func(s network.Stream) bool { return s.Stat().Direction != network.DirOutbound })
	return len(own) > tunnelsOverQUIC
}
