package p2p

import (
	"github.com/libp2p/go-libp2p/core/protocol"
	"github.com/libp2p/go-libp2p/p2p/host/autonat"
	rcmgr "github.com/libp2p/go-libp2p/p2p/host/resource-manager"
	circuit "github.com/libp2p/go-libp2p/p2p/protocol/circuitv2/proto"
	"github.com/libp2p/go-libp2p/p2p/protocol/circuitv2/relay"
	"github.com/libp2p/go-libp2p/p2p/protocol/holepunch"
	"github.com/libp2p/go-libp2p/p2p/protocol/identify"
	"github.com/libp2p/go-libp2p/p2p/protocol/ping"

	"github.com/formthefog/formation/p2p/exchange"
)

const (
	// connRoom limits inbound connections. It exceeds connHigh because trimming is not instant.
	connRoom = 2 * connHigh
	// memoryEach is what an idle member reserves: the receive windows of four streams.
	memoryEach = 4 * 256 << 10
)

// limitsFor raises the library's limits, which scale with the host, where they are too low for a
// node. The connection limits follow from the connection manager's. With less than about 12 GiB of
// memory, the library would otherwise refuse new connections before any are trimmed, and nobody
// could join through this node.
func limitsFor(scaled rcmgr.ConcreteLimitConfig, network string) rcmgr.ConcreteLimitConfig {
	has := scaled.ToPartialLimitConfig()
	var out rcmgr.PartialLimitConfig
	exchange.Limits(&out, network)

	out.System.ConnsInbound = max(has.System.ConnsInbound, connRoom)
	out.System.Conns = max(has.System.Conns, connRoom+connHigh) // leaves room to dial out when inbound is full
	out.System.ConnsOutbound = max(has.System.ConnsOutbound, connHigh)
	out.System.FD = max(has.System.FD, connRoom+connHigh)
	out.System.Memory = max(has.System.Memory, connRoom*memoryEach)

	// After a restart, all members reconnect at once.
	out.Transient.ConnsInbound = max(has.Transient.ConnsInbound, connHigh)
	out.Transient.Conns = max(has.Transient.Conns, 2*connHigh)
	out.Transient.FD = max(has.Transient.FD, 2*connHigh)
	return out.Build(scaled)
}

// liftProtocolLimits leaves the streams of these protocols to the limits of their peer and the node.
func liftProtocolLimits(limits rcmgr.ConcreteLimitConfig, protocols []string, network string) rcmgr.ConcreteLimitConfig {
	has := limits.ToPartialLimitConfig()
	out := rcmgr.PartialLimitConfig{Protocol: map[protocol.ID]rcmgr.ResourceLimits{}, ProtocolPeer: map[protocol.ID]rcmgr.ResourceLimits{}}
	for _, name := range protocols {
		id := protocolID(name, network)
		out.Protocol[id], out.ProtocolPeer[id] = has.System, has.PeerDefault
	}
	return out.Build(limits)
}

// streamLimit is a limit on streams and their memory, or its increase per GiB of host memory.
type streamLimit struct {
	in, out, all int
	memory       int64
}

// scopeLimits are the limits of a service or protocol: in total, added per GiB, and for each peer.
type scopeLimits struct{ all, more, each streamLimit }

// limitServices sets the same limits for libp2p's own services as package libp2p, which a test
// verifies. Importing that package would link all of its transports.
func limitServices(c *rcmgr.ScalingLimitConfig) {
	const mib = 1 << 20
	const window = 32 * (256*mib + 16<<10) // so large that only the stream count limits it
	identifying, pinging, circuits := streamLimit{64, 64, 128, 4 * mib}, streamLimit{64, 64, 64, 4 * mib}, streamLimit{640, 640, 640, 16 * mib}
	relaying, once := streamLimit{256, 256, 256, 16 * mib}, streamLimit{2, 2, 2, mib}
	reaching := scopeLimits{pinging, streamLimit{4, 4, 4, 2 * mib}, once}
	punching := scopeLimits{streamLimit{32, 32, 64, 4 * mib}, streamLimit{8, 8, 16, 4 * mib}, once}
	pings := scopeLimits{pinging, pinging, streamLimit{2, 3, 4, window}}
	for _, s := range []struct {
		name      string
		service   scopeLimits
		protocols []protocol.ID
		protocol  scopeLimits
	}{
		{identify.ServiceName, scopeLimits{identifying, identifying, streamLimit{16, 16, 32, mib}},
			[]protocol.ID{identify.ID, identify.IDPush}, scopeLimits{identifying, identifying, streamLimit{16, 16, 32, window}}},
		{ping.ServiceName, pings, []protocol.ID{ping.ID}, pings},
		{autonat.ServiceName, reaching, []protocol.ID{autonat.AutoNATProto}, reaching},
		{holepunch.ServiceName, punching, []protocol.ID{holepunch.Protocol}, punching},
		{relay.ServiceName, scopeLimits{relaying, relaying, streamLimit{64, 64, 64, mib}},
			[]protocol.ID{circuit.ProtoIDv2Hop, circuit.ProtoIDv2Stop}, scopeLimits{circuits, circuits, streamLimit{128, 128, 128, 32 * mib}}},
	} {
		c.AddServiceLimit(s.name, s.service.all.toBaseLimit(), s.service.more.toIncrease())
		c.AddServicePeerLimit(s.name, s.service.each.toBaseLimit(), rcmgr.BaseLimitIncrease{})
		for _, id := range s.protocols {
			c.AddProtocolLimit(id, s.protocol.all.toBaseLimit(), s.protocol.more.toIncrease())
			c.AddProtocolPeerLimit(id, s.protocol.each.toBaseLimit(), rcmgr.BaseLimitIncrease{})
		}
	}
}

func (r streamLimit) toBaseLimit() rcmgr.BaseLimit {
	return rcmgr.BaseLimit{StreamsInbound: r.in, StreamsOutbound: r.out, Streams: r.all, Memory: r.memory}
}

func (r streamLimit) toIncrease() rcmgr.BaseLimitIncrease {
	return rcmgr.BaseLimitIncrease{StreamsInbound: r.in, StreamsOutbound: r.out, Streams: r.all, Memory: r.memory}
}
