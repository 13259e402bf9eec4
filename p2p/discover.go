package p2p

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/crypto"
	"github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/peer"
	basichost "github.com/libp2p/go-libp2p/p2p/host/basic"
	rcmgr "github.com/libp2p/go-libp2p/p2p/host/resource-manager"
)

const discoverTimeout = 15 * time.Second

// Discover connects with a temporary identity to a multiaddr that ends in /p2p/<peer ID>, and
// returns the network that the peer claims to be in. This authenticates the peer's ID, but not its
// membership. It returns ErrNoNetwork unless the peer claims exactly one network.
func Discover(ctx context.Context, addr string) (network string, id peer.ID, err error) {
	return DiscoverOver(ctx, nil, addr)
}

// DiscoverOver is Discover with the sockets of Config.TCP.
func DiscoverOver(ctx context.Context, sockets TCP, addr string) (network string, id peer.ID, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("discover %s: %w", addr, err)
		}
	}()
	pi, err := peer.AddrInfoFromString(addr)
	if err != nil {
		return "", "", err
	}
	ctx, cancel := context.WithTimeout(ctx, discoverTimeout)
	defer cancel()
	h, err := newTemporaryHost(sockets)
	if err != nil {
		return "", "", err
	}
	defer func() { err = errors.Join(err, h.Close()) }()
	if err := h.Connect(ctx, *pi); err != nil { // returns after identify
		return "", pi.ID, err
	}
	protocols, err := h.Peerstore().GetProtocols(pi.ID)
	if err != nil {
		return "", pi.ID, err
	}
	for _, p := range protocols {
		name, ok := strings.CutPrefix(string(p), helloPrefix)
		if !ok || !networkName.MatchString(name) {
			continue
		}
		if network != "" {
			return "", pi.ID, fmt.Errorf("%w: it claims %q and %q", ErrNoNetwork, network, name)
		}
		network = name
	}
	if network == "" {
		return "", pi.ID, ErrNoNetwork
	}
	return network, pi.ID, nil
}

// newTemporaryHost returns a host with a random key and no listeners.
func newTemporaryHost(sockets TCP) (host.Host, error) {
	key, _, err := crypto.GenerateEd25519Key(rand.Reader)
	if err != nil {
		return nil, err
	}
	scaling := rcmgr.DefaultLimits
	limitServices(&scaling)
	resources, err := rcmgr.NewResourceManager(rcmgr.NewFixedLimiter(scaling.AutoScale()), rcmgr.WithMetricsDisabled())
	if err != nil {
		return nil, err
	}
	parts := &hostParts{
		key: key, resources: resources, rank: rankDials, cfg: &Config{TCP: sockets}, options: basichost.HostOpts{UserAgent: userAgent, EnablePing: true},
	}
	return parts.assembleHost()
}
