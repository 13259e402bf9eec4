package ingress

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// MaxDatagram is the size in bytes of the longest datagram that a stream carries.
const MaxDatagram = 1<<16 - 1

// WriteDatagram writes a datagram to a stream, after its length as two big-endian bytes. It fails
// if p is longer than MaxDatagram.
func WriteDatagram(w io.Writer, p []byte) error {
	if len(p) > MaxDatagram {
		return errors.New("ingress: the datagram is too long")
	}
	_, err := w.Write(append(binary.BigEndian.AppendUint16(make([]byte, 0, 2+len(p)), uint16(len(p))), p...))
	return err
}

// ReadDatagram reads a datagram written by WriteDatagram. buf must have room for MaxDatagram bytes.
// The error is io.EOF if the stream ends between datagrams.
func ReadDatagram(r io.Reader, buf []byte) (int, error) {
	var size [2]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return 0, err
	}
	n := int(binary.BigEndian.Uint16(size[:]))
	if _, err := io.ReadFull(r, buf[:n]); err != nil {
		return 0, errors.Join(io.ErrUnexpectedEOF, err)
	}
	return n, nil
}

// flowQueueSize limits a client's datagrams that wait for its replica. Further ones are dropped.
const flowQueueSize = 64

// udpProxy serves one UDP port. Each client has a flow with a stream to a replica.
type udpProxy struct {
	*Ingress
	pc      net.PacketConn
	port    Port
	limiter *clientLimiter

	mu       sync.Mutex
	byClient map[netip.AddrPort]*flow
}

type flow struct {
	queue chan []byte
	last  atomic.Int64 // time of the last datagram, in Unix nanoseconds
}

func (g *Ingress) newUDPProxy(pc net.PacketConn, p Port) *udpProxy {
	limiter := newClientLimiter(clientLimit{g.cfg.Limits.Flows, refusedFlows}, clientLimit{g.cfg.Limits.FlowsOfOne, refusedFlowsOfOne})
	return &udpProxy{Ingress: g, pc: pc, port: p, limiter: limiter, byClient: map[netip.AddrPort]*flow{}}
}

// receiveLoop handles datagrams until the socket is closed or ctx ends.
func (f *udpProxy) receiveLoop(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	stop := context.AfterFunc(ctx, func() { _ = f.pc.Close() })
	defer stop()
	buf := make([]byte, MaxDatagram)
	for {
		n, from, err := f.pc.ReadFrom(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue // an error caused by an earlier outgoing datagram
		}
		udp, ok := from.(*net.UDPAddr)
		if !ok {
			continue
		}
		fl := f.flowFor(ctx, udp.AddrPort(), &running)
		if fl == nil {
			continue
		}
		fl.last.Store(time.Now().UnixNano())
		wakeup.TryPut(fl.queue, append([]byte(nil), buf[:n]...)) // a full queue drops it
	}
}

// flowFor returns the client's flow, and starts one if needed. It returns nil at a limit.
func (f *udpProxy) flowFor(ctx context.Context, client netip.AddrPort, running *sync.WaitGroup) *flow {
	f.mu.Lock()
	defer f.mu.Unlock()
	if fl := f.byClient[client]; fl != nil {
		return fl
	}
	who := clientOf(net.UDPAddrFromAddrPort(client))
	if refusal := f.limiter.tryAcquire(who); refusal != "" {
		f.stats.countRefusal(refusal)
		return nil
	}
	fl := &flow{queue: make(chan []byte, flowQueueSize)}
	f.byClient[client] = fl
	f.stats.addOpen(kindUDP, 1)
	running.Go(func() {
		defer func() {
			f.mu.Lock()
			delete(f.byClient, client)
			f.mu.Unlock()
			f.limiter.release(who)
			f.stats.addOpen(kindUDP, -1)
		}()
		defer panics.Contain(panics.Packet, nil)
		f.runFlow(ctx, client, fl)
	})
	return fl
}

// runFlow forwards datagrams both ways until the client is idle or the replica is gone.
func (f *udpProxy) runFlow(ctx context.Context, client netip.AddrPort, fl *flow) {
	s := f.Ingress.portService(f.port)
	if s == nil {
		return
	}
	c, release, err := s.dialAnyReplica(ctx)
	if err != nil {
		if ctx.Err() == nil {
			f.stats.countFailure(kindUDP)
		}
		f.log.Debug("cannot forward datagrams", "port", f.port.Number, "err", err)
		return
	}
	defer release()
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(ctx, func() { _ = c.Close() })
	defer stop()
	var answers sync.WaitGroup
	defer answers.Wait()
	defer cancel()
	answers.Go(func() {
		defer panics.Contain(panics.Packet, nil)
		defer cancel()
		f.forwardReplies(c, client, fl)
	})
	idle := f.cfg.Limits.FlowIdle
	timer := time.NewTimer(idle)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case p := <-fl.queue:
			if c.SetWriteDeadline(time.Now().Add(f.cfg.Limits.Stall)) != nil || WriteDatagram(c, p) != nil {
				return
			}
		case <-timer.C:
			left := time.Until(time.Unix(0, fl.last.Load()).Add(idle))
			if left <= 0 {
				return
			}
			timer.Reset(left)
		}
	}
}

func (f *udpProxy) forwardReplies(c net.Conn, client netip.AddrPort, fl *flow) {
	r, buf, to := bufio.NewReader(c), make([]byte, MaxDatagram), net.UDPAddrFromAddrPort(client)
	for {
		n, err := ReadDatagram(r, buf)
		if err != nil {
			return
		}
		fl.last.Store(time.Now().UnixNano())
		if _, err := f.pc.WriteTo(buf[:n], to); errors.Is(err, net.ErrClosed) {
			return
		}
	}
}
