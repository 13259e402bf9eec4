package p2p

import (
	"context"
	"encoding/binary"
	"fmt"
	"strings"
	"sync"
	"time"

	pb "github.com/libp2p/go-libp2p-pubsub/pb"
	"github.com/libp2p/go-libp2p/core/event"
	"github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"google.golang.org/protobuf/proto"

	"github.com/formthefog/formation/internal/wakeup"
)

// gossipHost is the host that pubsub runs on. One of pubsub's two streams to a peer can end alone,
// for example when the worse of two connections closes. pubsub v0.19 then stops exchanging messages
// with that peer while the connection lasts, in two ways that gossipHost works around:
//
//   - The side whose stream ended forgets the other's topics, and the other never resends them. So
//     when a peer opens a new stream, gossipHost repeats this node's topics.
//   - After four such ends in ten minutes, pubsub drops the peer until the next identify.
//     gossipHost emits the event that pubsub waits for.
type gossipHost struct {
	host.Host
	topics func() []string                  // full names of the subscribed topics
	remind func(p peer.ID, pid protocol.ID) // makes pubsub reconnect to a peer
	after  func(d time.Duration, f func())  // runs f once, unless the node stops

	mu  sync.Mutex
	out map[peer.ID]*gossipStream
}

const (
	gossipPrefix = "/meshsub/"
	// remindAfter is well above pubsub's longest back-off of 10 s.
	remindAfter = 30 * time.Second
	// repeatTimeout limits the write of the topics to a slow peer.
	repeatTimeout = 10 * time.Second
)

func (h *gossipHost) SetStreamHandler(pid protocol.ID, f network.StreamHandler) {
	h.Host.SetStreamHandler(pid, func(s network.Stream) {
		h.repeatTopics(s.Conn().RemotePeer())
		f(s)
	})
}

func (h *gossipHost) NewStream(ctx context.Context, p peer.ID, pids ...protocol.ID) (network.Stream, error) {
	s, err := h.Host.NewStream(ctx, p, pids...)
	if err != nil || !strings.HasPrefix(string(s.Protocol()), gossipPrefix) {
		return s, err
	}
	gs := &gossipStream{Stream: s, host: h}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.out[p] = gs
	return gs, nil
}

// repeatTopics sends this node's topics on the outbound stream to p, if there is one.
func (h *gossipHost) repeatTopics(p peer.ID) {
	h.mu.Lock()
	s := h.out[p]
	h.mu.Unlock()
	if s == nil {
		return // pubsub sends them when it opens a stream
	}
	h.after(0, func() { s.sendTopics(h.topics()) })
}

// forgetStream drops an ended stream, and checks later that pubsub has opened another.
func (h *gossipHost) forgetStream(s *gossipStream) {
	p := s.Conn().RemotePeer()
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.out[p] != s {
		return
	}
	delete(h.out, p)
	pid := s.Protocol()
	h.after(remindAfter, func() {
		h.mu.Lock()
		back := h.out[p] != nil
		h.mu.Unlock()
		if !back {
			h.remind(p, pid)
		}
	})
}

// gossipStream is an outbound pubsub stream. Each Write is one whole frame.
type gossipStream struct {
	network.Stream
	host *gossipHost
	mu   sync.Mutex
}

func (s *gossipStream) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.Stream.Write(b)
}

func (s *gossipStream) Close() error {
	s.host.forgetStream(s)
	return s.Stream.Close()
}

func (s *gossipStream) Reset() error {
	s.host.forgetStream(s)
	return s.Stream.Reset()
}

func (s *gossipStream) ResetWithError(code network.StreamErrorCode) error {
	s.host.forgetStream(s)
	return s.Stream.ResetWithError(code)
}

func (s *gossipStream) sendTopics(topics []string) {
	frame, err := topicsFrame(topics)
	if err != nil || len(frame) == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	// This deadline does not affect pubsub, which sets its own before each write.
	if err = s.SetWriteDeadline(time.Now().Add(repeatTimeout)); err == nil {
		_, err = s.Stream.Write(frame)
	}
	if err != nil {
		s.Stream.Reset() // pubsub notices and opens a new stream
	}
}

// topicsFrame returns pubsub's length-prefixed subscription message.
func topicsFrame(topics []string) ([]byte, error) {
	if len(topics) == 0 {
		return nil, nil
	}
	rpc := &pb.RPC{}
	for _, t := range topics {
		rpc.Subscriptions = append(rpc.Subscriptions, &pb.RPC_SubOpts{Topicid: proto.String(t), Subscribe: proto.Bool(true)})
	}
	raw, err := proto.Marshal(rpc)
	if err != nil {
		return nil, fmt.Errorf("encode topics: %w", err)
	}
	return append(binary.AppendUvarint(nil, uint64(len(raw))), raw...), nil
}

func (n *Node) newGossipHost() *gossipHost {
	return &gossipHost{
		Host: &admittedHost{Host: n.inner, gate: n.gate, find: n.findPeer, nodesOnly: true},
		out:  make(map[peer.ID]*gossipStream),
		topics: func() []string {
			return n.gossip.subscribedTopics()
		},
		after: func(d time.Duration, f func()) {
			n.tasks.run(func() {
				if d <= 0 || wakeup.Sleep(n.ctx, d) {
					f()
				}
			})
		},
		remind: func(p peer.ID, pid protocol.ID) {
			if n.gate.admittedConn(p, true) == nil || n.gate.isClient(p) {
				return
			}
			e, err := n.inner.EventBus().Emitter(new(event.EvtPeerProtocolsUpdated))
			if err == nil {
				err = e.Emit(event.EvtPeerProtocolsUpdated{Peer: p, Added: []protocol.ID{pid}})
			}
			if err != nil {
				n.log.Debug("cannot make gossip reconnect to a peer", "peer", p, "err", err)
				return
			}
			if err := e.Close(); err != nil {
				n.log.Debug("close emitter", "err", err)
			}
		},
	}
}
