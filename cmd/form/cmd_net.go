package main

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

func newNetCommand(a *app) *cobra.Command {
	return newGroupCommand("net", "manage the network and the mesh",
		newNetPeersCommand(a), newNetStatusCommand(a), newNetAgentCommand(a), newNetConfigCommand(a),
		newNetJoinCommand(a), newNetLeaveCommand(a), newNetJoinedCommand(a), newNetServiceCommand(a))
}

func newNetStatusCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "status", Short: "show the network and the node's connections", Args: noArgs(),
		RunE: a.onSwarm(func(ctx context.Context, c *client.Client, _ []string) error {
			self, err := c.API().Node(ctx)
			if err != nil {
				return err
			}
			peers, err := c.API().Peers(ctx)
			if err != nil {
				return err
			}
			mesh, err := c.API().Mesh(ctx)
			if err != nil {
				return err
			}
			v := struct {
				Network api.Network `json:"network"`
				Self    stmt.Key    `json:"self"`
				HasRoot bool        `json:"has_root"`
				Addrs   []string    `json:"addrs"`
				Peers   int         `json:"peers"`
				Formnet api.Mesh    `json:"formnet"`
			}{self.Network, self.Node.Key, self.HasRoot, self.Node.Addrs, len(peers), mesh}
			return a.p.PrintResult(v, func(w io.Writer) {
				root := self.Network.Root.String()
				if self.Network.Open {
					root = "none: anyone may join"
				}
				cli.Pairs(w, [2]string{"network", networkName(self.Network)}, [2]string{"id", self.Network.ID}, [2]string{"root", root},
					[2]string{"mesh", self.Network.Prefix4 + ", " + self.Network.Zone},
					[2]string{"node", self.Node.Key.String()}, [2]string{"peers", fmt.Sprint(len(peers))},
					[2]string{"addresses", strings.Join(self.Node.Addrs, "\n            ")}, [2]string{"formnet", meshText(mesh)})
				writeMesh(w, mesh)
			})
		}),
	}
}

func meshText(m api.Mesh) string {
	guests := fmt.Sprintf("%d guests on the mesh through UDP port %d", m.Guests, m.Port)
	if m.Interface == "" {
		return strings.TrimSuffix(guests+"; "+m.Reason, "; ")
	}
	text := m.Interface + " " + m.Address6
	if m.Address != "" {
		text += " " + m.Address
	}
	if m.Reason != "" {
		text += " (" + m.Reason + ")"
	}
	return text + "; " + guests
}

// writeMesh lists the peers of the node's own interface, and the hosts that its guests talk to.
func writeMesh(w io.Writer, m api.Mesh) {
	if len(m.Peers) > 0 {
		fmt.Fprintln(w)
		cli.TableOf(w, m.Peers, []string{"PEER", "ADDRESS", "IPV4", "PATH", "ENDPOINT", "LATENCY", "HANDSHAKE", "RECEIVED", "SENT"}, func(p api.MeshPeer) []string {
			name := p.Name
			if p.Kind == "node" {
				name = p.Node.String()
			}
			return []string{name, p.Address6, p.Address, p.Path, p.Endpoint, latencyText(p.Latency), phrase.Time(p.Handshake),
				phrase.Bytes(uint64(p.Received)), phrase.Bytes(uint64(p.Sent))}
		})
	}
	if len(m.Hosts) > 0 {
		fmt.Fprintln(w)
		cli.TableOf(w, m.Hosts, []string{"HOST", "PATH", "ENDPOINT", "LATENCY", "IDLE"}, func(h api.MeshHost) []string {
			return []string{h.Host.String(), h.Path, h.Endpoint, latencyText(h.Latency), time.Duration(h.Idle * float64(time.Second)).Round(time.Second).String()}
		})
	}
}

func latencyText(seconds float64) string {
	if seconds <= 0 {
		return ""
	}
	return time.Duration(seconds * float64(time.Second)).Round(10 * time.Microsecond).String()
}

func newNetPeersCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "peers", Short: "list the node's connections to its peers", Args: noArgs(),
		RunE: a.onSwarm(func(ctx context.Context, c *client.Client, _ []string) error {
			peers, err := c.API().Peers(ctx)
			if err != nil {
				return err
			}
			return answerTable(a, lists.OrEmpty(peers), []string{"PEER", "ROLE", "PATH", "TRANSPORT", "RTT", "ADDRESS"}, func(p api.Peer) []string {
				path := "relayed"
				if p.Direct {
					path = "direct"
				}
				rtt := textIf(p.Latency > 0, fmt.Sprintf("%.1f ms", p.Latency*1000))
				return []string{a.peerName(p), p.Role, path, p.Transport, rtt, strings.Join(p.Addrs[:min(len(p.Addrs), 1)], " ")}
			})
		}),
	}
}

func (a *app) peerName(p api.Peer) string {
	k, err := stmt.ParseKey(p.ID)
	if err != nil {
		return p.ID
	}
	return a.nodeName(k)
}
