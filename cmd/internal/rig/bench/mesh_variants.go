package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/libp2p/go-libp2p"
	"github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"github.com/libp2p/go-libp2p/p2p/protocol/circuitv2/client"
	"github.com/libp2p/go-libp2p/p2p/protocol/circuitv2/relay"
	ma "github.com/multiformats/go-multiaddr"
	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/tun"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/formthefog/formation/wg/embedded"
)

// meshEnv is the environment variable that makes a child process a device of that name.
const meshEnv = "FORMATION_BENCH_MESH"

// serveDevice runs our device in a child process. The device uses wireguard-go's own Bind, and is
// configured through the standard control socket.
func serveDevice(ctx context.Context, name string) error {
	key, err := wgtypes.GeneratePrivateKey()
	if err != nil {
		return err
	}
	dev, err := tun.CreateTUN(name, 1420)
	if err != nil {
		return err
	}
	d, err := embedded.Open(embedded.Config{TUN: dev, Bind: conn.NewStdNetBind(), Key: key})
	if err != nil {
		return err
	}
	defer d.Close()
	return d.Serve(ctx)
}

// deviceCommand returns the process of a device: upstream wireguard-go, or ours.
func (v *meshEnd) deviceCommand(ctx context.Context, e *env, variant, name string) (*exec.Cmd, error) {
	if variant == meshOurs {
		self, err := os.Executable()
		if err != nil {
			return nil, err
		}
		cmd := v.ns.Command(context.WithoutCancel(ctx), self)
		cmd.Env = append(os.Environ(), meshEnv+"="+name)
		return cmd, nil
	}
	program := filepath.Join(e.Dir, "wireguard-go")
	if _, err := os.Stat(program); err != nil {
		if out, err := exec.CommandContext(ctx, "go", "build", "-o", program, "golang.zx2c4.com/wireguard").CombinedOutput(); err != nil {
			return nil, fmt.Errorf("build wireguard-go: %w: %s", err, out)
		}
	}
	return v.ns.Command(context.WithoutCancel(ctx), program, "--foreground", name), nil
}

// openProcess starts a device, and must be called in the end's namespace. The name must be unique
// across namespaces, because they share the folder of control sockets.
func (v *meshEnd) openProcess(ctx context.Context, e *env, variant, name string) error {
	cmd, err := v.deviceCommand(ctx, e, variant, name)
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	e.atEnd(func() error {
		_ = cmd.Process.Signal(syscall.SIGTERM) // it may have exited
		_ = cmd.Wait()                          // the signal causes an error
		return nil
	})
	client, err := wgctrl.New()
	if err != nil {
		return err
	}
	e.atEnd(client.Close)
	port := meshPort
	for until := time.Now().Add(20 * time.Second); ; {
		err := client.ConfigureDevice(name, wgtypes.Config{PrivateKey: &v.key, ListenPort: &port})
		if err == nil {
			break
		}
		if time.Now().After(until) {
			return fmt.Errorf("the device does not answer: %w", err)
		}
		if err := sleepContext(ctx, 20*time.Millisecond); err != nil {
			return err
		}
	}
	v.device = programDevice{client, name}
	return v.configureLink(name)
}

type programDevice struct {
	client *wgctrl.Client
	name   string
}

func (d programDevice) Configure(changes []wgtypes.PeerConfig) error {
	return d.client.ConfigureDevice(d.name, wgtypes.Config{Peers: changes})
}

// relayedHost opens streams to the other end through a relay.
type relayedHost struct {
	host.Host
	other peer.ID
}

const meshProtocol protocol.ID = "/formation/bench/wg"

// relayBetween gives both ends libp2p hosts that can reach each other only through a relay. The
// relay has no limits, as a node has none for members. All hosts use loopback, because libp2p's
// goroutines cannot be confined to a namespace.
func relayBetween(ctx context.Context, e *env, ends [2]*meshEnd) error {
	add := func(opts ...libp2p.Option) (host.Host, error) {
		h, err := libp2p.New(append(opts, libp2p.ListenAddrStrings("/ip4/127.0.0.1/tcp/0"), libp2p.ResourceManager(&network.NullResourceManager{}))...)
		if err == nil {
			e.atEnd(h.Close)
		}
		return h, err
	}
	third, err := add(libp2p.ForceReachabilityPublic(), libp2p.EnableRelayService(relay.WithInfiniteLimits()))
	if err != nil {
		return err
	}
	at := peer.AddrInfo{ID: third.ID(), Addrs: third.Addrs()}
	for _, v := range ends {
		h, err := add(libp2p.EnableRelay())
		if err != nil {
			return err
		}
		v.relayed = &relayedHost{Host: h}
		if err := h.Connect(ctx, at); err != nil {
			return err
		}
		if _, err := client.Reserve(ctx, h, at); err != nil {
			return err
		}
	}
	circuit, err := ma.NewMultiaddr(fmt.Sprintf("%s/p2p/%s/p2p-circuit", third.Addrs()[0], third.ID()))
	if err != nil {
		return err
	}
	a, b := ends[0].relayed, ends[1].relayed
	a.other, b.other = b.ID(), a.ID()
	return a.Connect(network.WithAllowLimitedConn(ctx, "bench"), peer.AddrInfo{ID: b.ID(), Addrs: []ma.Multiaddr{circuit}})
}

func (h *relayedHost) OpenStream(ctx context.Context, _ peer.ID) (io.ReadWriteCloser, error) {
	s, err := h.NewStream(network.WithAllowLimitedConn(ctx, "bench"), h.other, meshProtocol)
	if err != nil {
		return nil, err
	}
	if _, err := s.Conn().RemoteMultiaddr().ValueForProtocol(ma.P_CIRCUIT); err != nil {
		return nil, errors.Join(errors.New("the stream is not relayed"), s.Reset())
	}
	return s, nil
}

func (h *relayedHost) handleStreams(accept func(io.ReadWriteCloser)) {
	h.SetStreamHandler(meshProtocol, func(s network.Stream) { accept(s) })
}
