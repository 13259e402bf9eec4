package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/tun"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/formthefog/formation/wg/carrier"
	"github.com/formthefog/formation/wg/embedded"
	"github.com/formthefog/formation/wg/link"
	"github.com/formthefog/formation/wg/wgtest"
)

const (
	meshWindow = 3 * time.Second
	meshWarmUp = 500 * time.Millisecond // for the handshake, path probes and TCP slow start
)

// The variants of the mesh that are measured.
const (
	meshProgram = "program" // wireguard-go, one process per end
	meshOurs    = "ours"    // our device, one process per end
	meshAlone   = "alone"   // our devices, both in this process
	meshShared  = "shared"  // meshAlone on the socket that QUIC shares
	meshStream  = "stream"  // meshAlone over a TCP stream
	meshRelay   = "relay"   // meshAlone over a libp2p stream through a relay
)

// measureMesh measures one TCP connection between two network namespaces, for each variant.
func measureMesh(ctx context.Context, e *env) (map[string]float64, error) {
	rates := map[string]float64{}
	for _, variant := range []string{meshProgram, meshOurs, meshAlone, meshShared, meshStream, meshRelay} {
		r, err := withCleanups(*e, func(e *env) (float64, error) { return meshRate(ctx, e, variant) })
		if err != nil {
			return nil, fmt.Errorf("%s: %w", variant, err)
		}
		e.logf("mesh %s: %.0f Mbit/s", variant, r/1e6)
		rates[variant] = r
	}
	return map[string]float64{
		"mesh-userspace-ratio": rates[meshOurs] / rates[meshProgram], "mesh-shared-ratio": rates[meshShared] / rates[meshAlone],
		"mesh-stream-ratio": rates[meshStream] / rates[meshAlone], "mesh-relay-ratio": rates[meshRelay] / rates[meshAlone],
	}, nil
}

// meshEnd is one of the two nodes.
type meshEnd struct {
	ns      *wgtest.NetNS
	home    netip.Addr // on the veth pair
	address netip.Addr // in the mesh
	key     wgtypes.Key
	device  configurableDevice
	carrier *carrier.Carrier
	relayed *relayedHost // only for meshRelay
}

type configurableDevice interface {
	Configure([]wgtypes.PeerConfig) error
}

const meshPort = 51820

// meshRate returns the bits per second of one TCP connection.
func meshRate(ctx context.Context, e *env, variant string) (rate float64, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	first, second, err := addLinkedNamespaces(ctx, e)
	if err != nil {
		return 0, err
	}
	var ends [2]*meshEnd
	for i, ns := range []*wgtest.NetNS{first, second} {
		ends[i] = &meshEnd{ns: ns, home: netip.AddrFrom4([4]byte{192, 0, 2, byte(i + 1)}), address: netip.AddrFrom16([16]byte{0: 0xfd, 15: byte(i + 1)})}
		if ends[i].key, err = wgtypes.GeneratePrivateKey(); err != nil {
			return 0, err
		}
	}
	if variant == meshRelay {
		if err := relayBetween(ctx, e, ends); err != nil {
			return 0, err
		}
	}
	for i, v := range ends {
		open := func() error { return v.openDevice(ctx, e, variant, ends[1-i]) }
		if variant == meshProgram || variant == meshOurs {
			open = func() error { return v.openProcess(ctx, e, variant, fmt.Sprint("formb", i)) }
		}
		if err := v.ns.Do(open); err != nil {
			return 0, err
		}
	}
	for i, v := range ends {
		o := ends[1-i]
		at := netip.AddrPortFrom(o.home, meshPort)
		if variant != meshAlone && variant != meshProgram && variant != meshOurs {
			at = carrier.Address(o.peerID())
		}
		if err := v.device.Configure([]wgtypes.PeerConfig{{
			PublicKey: o.key.PublicKey(), Endpoint: net.UDPAddrFromAddrPort(at), AllowedIPs: wgtest.Routes(o.address),
		}}); err != nil {
			return 0, err
		}
	}
	from, to, err := connectNamespaces(ctx, first, second, netip.AddrPortFrom(ends[1].address, 5201).String())
	if err != nil {
		return 0, err
	}
	rate, err = streamRate(from, to, meshWarmUp, meshWindow)
	return 8 * rate, err
}

func (v *meshEnd) peerID() peer.ID { return peer.ID(v.home.String()) }

// openDevice must be called in the end's namespace.
func (v *meshEnd) openDevice(ctx context.Context, e *env, variant string, other *meshEnd) error {
	dev, err := tun.CreateTUN("form0", 1420)
	if err != nil {
		return err
	}
	bind := conn.NewStdNetBind()
	if variant != meshAlone {
		if err := v.openCarrier(ctx, e, variant, other); err != nil {
			return errors.Join(err, dev.Close())
		}
		bind = v.carrier.Bind()
	}
	d, err := embedded.Open(embedded.Config{TUN: dev, Bind: bind, Key: v.key, Port: meshPort})
	if err != nil {
		return err
	}
	v.device = d
	e.atEnd(func() error { d.Close(); return nil })
	return v.configureLink("form0")
}

func (v *meshEnd) configureLink(name string) error {
	_, err := link.Set(link.Config{Name: name, MTU: 1280, Addresses: []netip.Addr{v.address}, Prefixes: []netip.Prefix{netip.MustParsePrefix("fd00::/64")}})
	return err
}

func (v *meshEnd) openCarrier(ctx context.Context, e *env, variant string, other *meshEnd) error {
	socket, err := carrier.Listen(meshPort, netip.Addr{})
	if err != nil {
		return err
	}
	e.atEnd(socket.Close)
	l, err := net.Listen("tcp", netip.AddrPortFrom(v.home, meshPort).String())
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { l.Close() })
	announced := []netip.AddrPort{netip.AddrPortFrom(v.home, meshPort)}
	if variant != meshShared {
		announced = nil
	}
	var streams carrier.Streams = tcpStreams{v.ns, other}
	if v.relayed != nil {
		streams = v.relayed
	}
	began := time.Now()
	v.carrier, err = carrier.New(carrier.Config{Socket: socket, Streams: streams,
		Addresses: func() []netip.AddrPort { return announced }, Now: func() time.Duration { return time.Since(began) }})
	if err != nil {
		return err
	}
	v.carrier.SetStations(v.key.PublicKey(), nil)
	v.carrier.SetHosts([]peer.ID{other.peerID()})
	go func() { _ = v.carrier.Run(ctx) }() // always returns nil
	if v.relayed != nil {
		v.relayed.handleStreams(func(c io.ReadWriteCloser) { v.carrier.Accept(other.peerID(), c) })
	}
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return // the measurement is over
			}
			go v.carrier.Accept(other.peerID(), c)
		}
	}()
	return nil
}

// tcpStreams opens plain TCP streams.
type tcpStreams struct {
	ns *wgtest.NetNS
	to *meshEnd
}

func (d tcpStreams) OpenStream(ctx context.Context, _ peer.ID) (c io.ReadWriteCloser, err error) {
	err = d.ns.Do(func() (err error) {
		c, err = new(net.Dialer).DialContext(ctx, "tcp", netip.AddrPortFrom(d.to.home, meshPort).String())
		return err
	})
	return c, err
}

// connectNamespaces returns both ends of a TCP connection from client to an address of server.
func connectNamespaces(ctx context.Context, client, server *wgtest.NetNS, address string) (dialled, accepted net.Conn, err error) {
	var l net.Listener
	if err := server.Do(func() (err error) {
		l, err = net.Listen("tcp", address)
		return err
	}); err != nil {
		return nil, nil, err
	}
	defer l.Close()
	defer time.AfterFunc(30*time.Second, func() { l.Close() }).Stop()
	if err := client.Do(func() (err error) {
		dialled, err = (&net.Dialer{Timeout: 20 * time.Second}).DialContext(ctx, "tcp", address)
		return err
	}); err != nil {
		return nil, nil, err
	}
	if accepted, err = l.Accept(); err != nil {
		return nil, nil, errors.Join(err, dialled.Close())
	}
	return dialled, accepted, nil
}
