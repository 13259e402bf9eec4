package main

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/meshagent"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/wg"
)

func newNetConfigCommand(a *app) *cobra.Command {
	var name, peersOf, dns, rotated string
	c := &cobra.Command{
		Use: "config", Short: "print a WireGuard configuration for a phone, a router or another machine",
		Long: `Adds a device and prints its configuration for wg-quick or any WireGuard app. The peers are
your current replicas, each reached at its host. The configuration contains the only copy of
the private key, so keep it secret. form key device rm revokes the device.

Names on the mesh resolve only if you operate a node that has an interface on the mesh. That
node answers for your names and refuses all others. WireGuard cannot route queries by domain,
so by default the configuration names the DNS server only in a comment. --dns mesh sends just
the mesh's names there, and needs wg-quick with systemd-resolved. --dns all sends every query
there, so internet names stop resolving.

After replicas have moved, --peers prints a device's current peers for wg syncconf or
wg addconf.

--rotate gives such a device a new private key and prints its configuration. The addresses
stay the same. Replicas switch to the new key as soon as it is used, and stop accepting the
old one after 15 seconds at the latest.`,
		Example: `  form net config --device phone | qrencode -t ansiutf8
  form net config --device router >/etc/wireguard/fog.conf && wg-quick up fog`,
		Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if peersOf != "" && name != "" {
				return usererr.Errorf(api.ExitUsage, "--device creates a device, and --peers needs an existing one; use only one of them")
			}
			if dns != "" && dns != dnsAll && dns != dnsMesh {
				return usererr.Errorf(api.ExitUsage, "--dns: %q is neither all nor mesh", dns)
			}
			if dns != "" && peersOf != "" {
				return usererr.Errorf(api.ExitUsage, "--dns has no effect with --peers, which prints only peers")
			}
			if rotated != "" && (name != "" || peersOf != "") {
				return usererr.Errorf(api.ExitUsage, "--rotate cannot be combined with --device or --peers")
			}
			return a.withSwarm(cmd.Context(), func(c *client.Client) error {
				au, err := c.LoadAuthor(cmd.Context())
				if err != nil {
					return err
				}
				if peersOf != "" {
					return a.runNetPeers(cmd.Context(), c, au, peersOf)
				}
				if rotated != "" {
					return a.runNetRotate(cmd.Context(), c, au, rotated, dns)
				}
				return a.runNetConfig(cmd.Context(), c, au, name, dns)
			})
		},
	}
	c.Flags().StringVar(&name, "device", "", "name of the new device (a DNS label)")
	c.Flags().StringVar(&rotated, "rotate", "", "give an existing device, by name or key, a new private key")
	c.Flags().StringVar(&peersOf, "peers", "", "print the peers of an existing device, by name or key")
	c.Flags().StringVar(&dns, "dns", "", "which names to resolve through a node: mesh (needs systemd-resolved) or all")
	return c
}

const (
	dnsAll  = "all"
	dnsMesh = "mesh"
)

type wgConfig struct {
	Device     stmt.Key `json:"device"`
	Name       string   `json:"name,omitempty"`
	PrivateKey string   `json:"private_key,omitempty"`
	Addresses  []string `json:"addresses"`
	MTU        int      `json:"mtu"`
	Nameserver string   `json:"nameserver,omitempty"` // answers for Zone
	Zone       string   `json:"zone"`
	Peers      []wgPeer `json:"peers"` // never null

	dns string // the value of --dns
}

type wgPeer struct {
	Name       string   `json:"name"` // the replica
	PublicKey  string   `json:"public_key"`
	AllowedIPs []string `json:"allowed_ips"`
	Endpoint   string   `json:"endpoint,omitempty"`
}

func (a *app) runNetConfig(ctx context.Context, c *client.Client, au *crdt.Author, name, dns string) error {
	// Such a device never opens a libp2p session, so it does not need the private key.
	public, _, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return fmt.Errorf("create a device: %w", err)
	}
	return a.issueMeshKey(ctx, c, au, crdt.Device{Key: stmt.Key(public), Name: name}, dns)
}

// runNetRotate gives a device a new WireGuard key. It refuses this machine's own devices, whose
// WireGuard keys are derived from their device keys.
func (a *app) runNetRotate(ctx context.Context, c *client.Client, au *crdt.Author, device, dns string) error {
	d, err := findDevice(au, device)
	if err != nil {
		return err
	}
	if d.MeshKey.IsZero() {
		return usererr.Errorf(api.ExitUsage, "%s has no mesh key", d.Key).Hint("to create a device that has one: {form net config --device phone}")
	}
	own, err := a.deviceKeys()
	if err != nil {
		return err
	}
	if slices.Contains(own, d.Key) {
		return usererr.Errorf(api.ExitUsage, "%s is this machine's own device; its WireGuard key is derived from its device key", d.Key).
			Hint("to get a new key, replace the device: run {form net agent stop} and {form key device rm %s}, then delete %s or %s",
				d.Key, a.kitDir().Device(), a.kitDir().Interface())
	}
	return a.issueMeshKey(ctx, c, au, d, dns)
}

// issueMeshKey gives a device a new WireGuard key, registers it and prints its configuration.
func (a *app) issueMeshKey(ctx context.Context, c *client.Client, au *crdt.Author, d crdt.Device, dns string) error {
	key, err := wgtypes.GeneratePrivateKey()
	if err != nil {
		return fmt.Errorf("generate a key: %w", err)
	}
	d.MeshKey = stmt.Key(key.PublicKey())
	raws, err := au.SetDevice(d)
	switch {
	case errors.Is(err, stmt.ErrInvalid):
		return usererr.Errorf(api.ExitUsage, "%w", err)
	case errors.Is(err, crdt.ErrQuota):
		return usererr.Errorf(api.ExitNotAllowed, "%w", err).Hint("remove a device that you no longer use: {form key device ls}, {form key device rm}")
	case err != nil:
		return client.ExplainSignError("create a device", "", err)
	}
	if _, err := c.API().Submit(ctx, raws); err != nil {
		return err
	}
	v, err := a.buildWGConfig(ctx, c, au.Owner(), d)
	if err != nil {
		return err
	}
	v.PrivateKey, v.dns = key.String(), dns
	if dns != "" && v.Nameserver == "" {
		a.p.Warn("--dns %s has no effect: you operate no node with an interface on the mesh, so there is no DNS server", dns)
	}
	a.p.Note("this configuration contains the only copy of the private key; to revoke it: {form key device rm %s}", d.Key)
	return a.p.PrintResult(v, func(w io.Writer) { fmt.Fprint(w, v) })
}

func (a *app) runNetPeers(ctx context.Context, c *client.Client, au *crdt.Author, device string) error {
	d, err := findDevice(au, device)
	if err != nil {
		return err
	}
	v, err := a.buildWGConfig(ctx, c, au.Owner(), d)
	if err != nil {
		return err
	}
	return a.p.PrintResult(v, func(w io.Writer) { fmt.Fprint(w, v.peerSections()) })
}

// findDevice returns the owner's device with this name or key.
func findDevice(au *crdt.Author, device string) (crdt.Device, error) {
	devices := au.Devices()
	i := slices.IndexFunc(devices, func(d crdt.Device) bool { return !d.Node && (d.Key.String() == device || d.Name == device) })
	if i < 0 {
		return crdt.Device{}, usererr.Errorf(api.ExitNotFound, "no device %q", device).Hint("to list your devices: {form key device ls}")
	}
	return devices[i], nil
}

// buildWGConfig returns a registered device's configuration, without the private key. It verifies
// the peers' identities locally, but takes their endpoints from the nodes unverified.
func (a *app) buildWGConfig(ctx context.Context, c *client.Client, owner stmt.Key, d crdt.Device) (wgConfig, error) {
	network, settings, err := c.NetworkSettings(ctx)
	if err != nil {
		return wgConfig{}, err
	}
	space, err := wg.NewSpace(network, settings.Full().Prefix4)
	if err != nil {
		return wgConfig{}, err
	}
	t, err := swarm.FetchReport(ctx, c.API(), owner)
	if err != nil {
		return wgConfig{}, err
	}
	id := meshagent.Identity{Network: network, Settings: settings, Owner: owner, Device: d.Key}
	known, err := meshagent.Verify(id, wg.Key(d.MeshKey), space, t)
	if err != nil {
		return wgConfig{}, err
	}
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return wgConfig{}, err
	}
	v := wgConfig{
		Device: d.Key, Name: d.Name, Addresses: []string{id.Address(space).String() + "/128", id.Address4(space).String() + "/32"},
		MTU: meshagent.MTU, Zone: settings.Full().Zone, Peers: []wgPeer{},
	}
	for _, p := range known.Peers {
		peer := wgPeer{Name: p.String(), PublicKey: wg.Key(p.Key).String()}
		for _, at := range p.Routed {
			// A guest on its slot's home uses its own addresses only during a move.
			if p.HasMoved() || at == p.Address6 || at == p.Address4 {
				peer.AllowedIPs = append(peer.AllowedIPs, netip.PrefixFrom(at, at.BitLen()).String())
			}
		}
		if peer.Endpoint = peerEndpoint(p, nodes); peer.Endpoint == "" {
			a.p.Warn("%s: its host %s advertises no UDP address, so the peer has to connect first", peer.Name, a.nodeName(p.Node))
		}
		v.Peers = append(v.Peers, peer)
		if p.IsNode() && v.Nameserver == "" {
			v.Nameserver = p.Address6.String()
		}
	}
	if len(v.Peers) == 0 {
		a.p.Warn("no replica is on the mesh yet\nhint: to print the peers later: {form net config --peers %s}", d.Key)
	}
	return v, nil
}

// peerEndpoint returns the UDP address of a replica's host, from its claim or else its node record.
// Both are untrusted and end up in a configuration file, so the result is always a parsed address.
func peerEndpoint(p meshagent.Peer, nodes []api.Node) string {
	if at, err := netip.ParseAddrPort(p.Endpoint); err == nil && isUsableEndpoint(at) {
		return at.String()
	}
	i := slices.IndexFunc(nodes, func(n api.Node) bool { return n.Key == p.Node })
	if i < 0 {
		return ""
	}
	for _, at := range swarm.UDPAddrs(nodes[i].Addrs) {
		if isUsableEndpoint(at) {
			return at.String()
		}
	}
	return ""
}

func isUsableEndpoint(at netip.AddrPort) bool {
	a := at.Addr()
	return at.Port() != 0 && a.Zone() == "" && !a.IsUnspecified() && !a.IsMulticast()
}

// String formats the configuration for wg-quick.
func (v wgConfig) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "# Formation device %s %s\n[Interface]\nPrivateKey = %s\nAddress = %s\nMTU = %d\n",
		v.Name, v.Device, v.PrivateKey, strings.Join(v.Addresses, ", "), v.MTU)
	switch {
	case v.Nameserver == "":
	case v.dns == dnsAll:
		fmt.Fprintf(&b, "DNS = %s, %s\n", v.Nameserver, v.Zone)
	case v.dns == dnsMesh:
		fmt.Fprintf(&b, "PostUp = resolvectl dns %%i %s; resolvectl dnssec %%i no; resolvectl dnsovertls %%i no; resolvectl domain %%i '~%s'; resolvectl default-route %%i false\n",
			v.Nameserver, v.Zone)
	default:
		fmt.Fprintf(&b, "# %s resolves names below %s, and refuses others\n", v.Nameserver, v.Zone)
	}
	return b.String() + v.peerSections()
}

func (v wgConfig) peerSections() string {
	var b strings.Builder
	for _, p := range v.Peers {
		fmt.Fprintf(&b, "\n# %s\n[Peer]\nPublicKey = %s\nAllowedIPs = %s\n", p.Name, p.PublicKey, strings.Join(p.AllowedIPs, ", "))
		if p.Endpoint != "" {
			fmt.Fprintf(&b, "Endpoint = %s\n", p.Endpoint)
		}
		b.WriteString("PersistentKeepalive = 25\n")
	}
	return b.String()
}
