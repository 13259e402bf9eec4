package p2p

import (
	"context"
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
	"net"

	"github.com/libp2p/go-libp2p/core/crypto"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/p2p/transport/quicreuse"
	"github.com/quic-go/quic-go"
)

// openQUIC returns the manager of QUIC's sockets, which uses Config.ListenUDP if that is set.
// Connections count against the limits before their handshake, and during a flood they must first
// prove their source address.
func openQUIC(cfg *Config, key crypto.PrivKey, resources network.ResourceManager) (*quicreuse.ConnManager, error) {
	var reset quic.StatelessResetKey
	var token quic.TokenGeneratorKey
	if err := errors.Join(
		deriveKey(reset[:], key, "libp2p quic stateless reset key"),
		deriveKey(token[:], key, "libp2p quic token generator key"),
	); err != nil {
		return nil, err
	}
	opts := []quicreuse.Option{
		quicreuse.VerifySourceAddress(resources.VerifySourceAddress),
		quicreuse.ConnContext(func(ctx context.Context, info *quic.ClientInfo) (context.Context, error) {
			addr, err := quicreuse.ToQuicMultiaddr(info.RemoteAddr, quic.Version1)
			if err != nil {
				addr = nil // the resource manager accepts a nil address
			}
			scope, err := resources.OpenConnection(network.DirInbound, false, addr)
			if err != nil {
				return ctx, err
			}
			ctx = network.WithConnManagementScope(ctx, scope)
			context.AfterFunc(ctx, scope.Done)
			return ctx, nil
		}),
	}
	if cfg.ListenUDP != nil {
		opts = append(opts, quicreuse.OverrideListenUDP(cfg.ListenUDP))
		if cfg.Simulated {
			opts = append(opts, quicreuse.OverrideSourceIPSelector(func() (quicreuse.SourceIPSelector, error) { return fixedSourceIPs(cfg.Listen), nil }))
		}
	}
	return quicreuse.NewConnManager(reset, token, opts...)
}

// deriveKey fills out with a key derived from the host's key. It is the same after a restart, so a
// peer learns at once that its old connection has ended.
func deriveKey(out []byte, from crypto.PrivKey, purpose string) error {
	secret, err := from.Raw()
	if err != nil {
		return err
	}
	key, err := hkdf.Key(sha256.New, secret, nil, purpose, len(out))
	copy(out, key)
	return err
}

// fixedSourceIPs selects the first listen address of the destination's family, ignoring routes.
type fixedSourceIPs []string

func (l fixedSourceIPs) PreferredSourceIPForDestination(dst *net.UDPAddr) (net.IP, error) {
	for _, s := range l {
		a, err := parseListen(s)
		if err != nil {
			return nil, err
		}
		if ip, _, _ := ipPort(a); ip.Is4() == (dst.IP.To4() != nil) {
			return ip.AsSlice(), nil
		}
	}
	return nil, errors.New("no address of the family of " + dst.String())
}
