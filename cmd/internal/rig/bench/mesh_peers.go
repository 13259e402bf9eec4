package main

import (
	"context"
	"encoding/binary"
	"net/netip"
	"os"
	"runtime/debug"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/tun/netstack"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/formthefog/formation/wg"
	"github.com/formthefog/formation/wg/embedded"
)

const meshPeers = 1000

// measurePeers measures the memory that a thousand idle peers add to a device in this process.
func measurePeers(ctx context.Context, e *env) (map[string]float64, error) {
	space, err := wg.NewSpace([32]byte{1}, netip.Prefix{})
	if err != nil {
		return nil, err
	}
	key, err := wgtypes.GeneratePrivateKey()
	if err != nil {
		return nil, err
	}
	device, _, err := netstack.CreateNetTUN([]netip.Addr{space.Address6(nil)}, nil, 1280)
	if err != nil {
		return nil, err
	}
	dev, err := embedded.Open(embedded.Config{TUN: device, Bind: conn.NewStdNetBind(), Key: key})
	if err != nil {
		return nil, err
	}
	e.atEnd(func() error { dev.Close(); return nil })
	mesh, err := wg.New(wg.Config{Device: dev, Space: space})
	if err != nil {
		return nil, err
	}
	e.atEnd(runInBackground(ctx, mesh.Run))
	before, err := restingMiB()
	if err != nil {
		return nil, err
	}
	if err := mesh.Set(idlePeers(space)); err != nil {
		return nil, err
	}
	waiting, stop := context.WithTimeout(ctx, time.Minute)
	defer stop()
	if err := pollUntil(waiting, "all peers", func() (bool, error) {
		peers, err := dev.Peers()
		return len(peers) == meshPeers, err
	}); err != nil {
		return nil, err
	}
	after, err := restingMiB()
	e.logf("a device: %.1f MiB, with %d peers %.1f MiB", before, meshPeers, after)
	return map[string]float64{"mesh-peers-rss": after - before}, err
}

// idlePeers returns peers with one IPv4 and one IPv6 address each.
func idlePeers(space wg.Space) []wg.Peer {
	out := make([]wg.Peer, meshPeers)
	for i := range out {
		id := binary.BigEndian.AppendUint32(nil, uint32(i))
		out[i] = wg.Peer{Key: wg.Key{1, byte(i >> 8), byte(i)}, Addresses: []netip.Addr{space.Address6(id), space.Candidate4(id, 0)},
			Endpoint: netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, byte(1 + i%250)}), uint16(1000+i))}
	}
	return out
}

// restingMiB returns this process's resident memory after freeing what is unused.
func restingMiB() (float64, error) {
	debug.FreeOSMemory()
	return statusMiB(os.Getpid(), "VmRSS")
}
