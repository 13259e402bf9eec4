package main

import (
	"context"
	"crypto/ed25519"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/meshagent"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

func newNetAgentCommand(a *app) *cobra.Command {
	c := newGroupCommand("agent", "manage the background process that connects this machine to the mesh",
		newNetAgentStatusCommand(a), newNetAgentStopCommand(a), newNetAgentRunCommand(a))
	c.Long = `form ssh, form proxy and form forward reach instances over the mesh through an agent: an
unprivileged background process that has this machine's WireGuard key. The agent starts on
demand, and exits after ten minutes without use. Set FORM_AGENT=off to work without it.`
	return c
}

func newNetAgentStatusCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "status", Short: "show the agent and its peers", Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withMeshAgent(cmd.Context(), func(p meshagent.Location) error {
				s, err := meshagent.StatusOf(cmd.Context(), p.Socket())
				if err != nil {
					return err
				}
				return a.p.PrintResult(s, func(w io.Writer) { writeMeshAgentStatus(w, s) })
			})
		},
	}
}

func writeMeshAgentStatus(w io.Writer, s meshagent.Status) {
	cli.Pairs(w, [2]string{"process", strconv.Itoa(s.PID)}, [2]string{"since", phrase.Time(&s.Since)}, [2]string{"device", s.Device.String()},
		[2]string{"mesh key", s.MeshKey}, [2]string{"address", s.Address}, [2]string{"connections", strconv.Itoa(s.Connections)})
	if s.Error != "" {
		cli.Pairs(w, [2]string{"problem", s.Error})
	}
	cli.TableOf(w, s.Peers, []string{"PEER", "ADDRESS", "IPV4", "HANDSHAKE", "RECEIVED", "SENT"}, func(p meshagent.PeerStatus) []string {
		name := fmt.Sprintf("%s/%d", p.Name, p.Slot)
		if p.Instance == "" {
			name = "node " + p.Node.String()
		}
		return []string{name, p.Address6, p.Address, phrase.Time(p.Handshake), phrase.Bytes(uint64(p.Received)), phrase.Bytes(uint64(p.Sent))}
	})
}

func newNetAgentStopCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "stop", Short: "stop the agent and close its connections", Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withMeshAgent(cmd.Context(), func(p meshagent.Location) error {
				if err := meshagent.Stop(cmd.Context(), p.Socket()); err != nil {
					return err
				}
				return a.p.PrintLine(map[string]bool{"stopped": true}, "the agent has stopped")
			})
		},
	}
}

// withMeshAgent calls f with the running mesh agent of this machine's device. It never starts one.
func (a *app) withMeshAgent(ctx context.Context, f func(meshagent.Location) error) error {
	none := usererr.Errorf(api.ExitNotFound, "no agent is running on this machine").Hint("{form ssh}, {form proxy} and {form forward} start one when they need it")
	if a.keyNeedsPrompt() { // asking a node for the network could need the password
		if p, found := a.findOnlyMeshAgent(ctx); found {
			return f(p)
		}
	}
	err := a.withSwarm(ctx, func(c *client.Client) error {
		id, err := a.deviceIdentity(ctx, c)
		if err != nil {
			return err
		}
		p, err := meshagent.DefaultLocation(id, a.getenv)
		if err != nil {
			return err
		}
		if _, err := meshagent.StatusOf(ctx, p.Socket()); err != nil && !errors.Is(err, meshagent.ErrVersion) {
			return none
		}
		return f(p)
	})
	// The mesh agent's location depends on the network ID, which only a node can report.
	if u := (*swarm.UnreachableError)(nil); errors.As(err, &u) {
		if p, found := a.findOnlyMeshAgent(ctx); found {
			return f(p)
		}
	}
	return err
}

// findOnlyMeshAgent finds the mesh agent of this machine's device without asking a node. It finds none if the
// device has mesh agents for several networks.
func (a *app) findOnlyMeshAgent(ctx context.Context) (p meshagent.Location, found bool) {
	device, err := a.deviceKey()
	if err != nil {
		return p, false
	}
	running, err := meshagent.FindRunning(ctx, device, a.getenv)
	if err != nil || len(running) != 1 {
		return p, false
	}
	return running[0], true
}

// deviceIdentity returns the identity of this machine's device. It never creates one.
func (a *app) deviceIdentity(ctx context.Context, c *client.Client) (id meshagent.Identity, err error) {
	if id.Owner, err = a.ownerKey(); err != nil {
		return id, err
	}
	if id.Network, err = c.Network(ctx); err != nil {
		return id, err
	}
	id.Device, err = a.deviceKey()
	return id, err
}

// deviceKey returns the public key of this machine's device.
func (a *app) deviceKey() (stmt.Key, error) {
	if a.getenv("FORM_OWNER") != "" {
		return a.ownKey()
	}
	key, err := kit.LoadDevice(a.kitDir().Device())
	if err != nil {
		return stmt.Key{}, usererr.Errorf(api.ExitNotFound, "%w: %s does not exist", errNoDevice, a.kitDir().Device()).
			Hint("{form ssh}, {form proxy} and {form forward} create the device at their first connection over the mesh")
	}
	return stmt.KeyOf(key), nil
}

func newNetAgentRunCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "run", Short: "run the mesh agent", Hidden: true, Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			reported := false
			err := a.runMeshAgent(cmd.Context(), func() error { reported = true; return meshagent.ReportReady(a.stdout, nil) })
			if !reported {
				err = errors.Join(err, meshagent.ReportReady(a.stdout, err))
			}
			return err
		},
	}
}

// runMeshAgent reads a meshAgentLaunch from standard input, and runs the mesh agent until it is idle.
func (a *app) runMeshAgent(ctx context.Context, ready func() error) error {
	var l meshAgentLaunch
	if err := meshagent.ReadLaunch(a.stdin, &l); err != nil {
		return err
	}
	log := slog.New(slog.NewTextHandler(a.stderr, nil))
	cfg, device, err := l.meshAgentConfig(log)
	if err != nil {
		return err
	}
	place, err := meshagent.DefaultLocation(cfg.Identity, a.getenv)
	if err != nil {
		return err
	}
	socket, err := place.Listen()
	if err != nil {
		return err
	}
	m, err := meshagent.New(cfg)
	if err != nil {
		return errors.Join(err, socket.Close())
	}
	if err := ready(); err != nil {
		log.Warn("cannot report readiness to the parent process", "err", err)
	}
	err = meshagent.Serve(ctx, m, socket, a.meshAgentIdleTimeout())
	log.Info("agent stopped", "err", err)
	return errors.Join(err, device.Close())
}

func (a *app) meshAgentIdleTimeout() time.Duration {
	if d, err := time.ParseDuration(a.getenv("FORM_AGENT_IDLE")); err == nil && d > 0 {
		return d
	}
	return meshagent.IdleTimeout
}

// deviceConfig returns the mesh agent's configuration without its Swarm, and the settings for connections.
func (l meshAgentLaunch) deviceConfig(log *slog.Logger) (cfg meshagent.Config, conn swarm.Config, err error) {
	if len(l.Seed) != ed25519.SeedSize {
		return cfg, conn, usererr.Errorf(api.ExitUsage, "only form itself can start an agent")
	}
	key := ed25519.NewKeyFromSeed(l.Seed)
	network, err := hex.DecodeString(l.Network)
	if err != nil || len(network) != len(cfg.Network) {
		return cfg, conn, usererr.Errorf(api.ExitUsage, "%q is not a network ID", l.Network)
	}
	cfg = meshagent.Config{
		Network: stmt.NetworkID(network), Settings: l.Settings, Owner: l.Owner, Device: stmt.KeyOf(key), Now: meshagent.Boottime, Log: log,
	}
	cfg.Key, err = kit.MeshKey(key)
	return cfg, swarm.Config{Key: func() (ed25519.PrivateKey, error) { return key, nil }, Owner: l.Owner, Logger: log}, err
}

func (l meshAgentLaunch) meshAgentConfig(log *slog.Logger) (cfg meshagent.Config, way *swarm.Device, err error) {
	cfg, c, err := l.deviceConfig(log)
	if err != nil {
		return cfg, nil, err
	}
	w := l.route()
	if l.Ticket != "" {
		t, err := stmt.ParseTicket(l.Ticket)
		if err != nil {
			return cfg, nil, fmt.Errorf("ticket: %w", err)
		}
		w.Ticket = &t
	}
	device := swarm.NewDevice(l.Owner, func(ctx context.Context) (*swarm.Conn, error) {
		return w.Dial(ctx, c, func(format string, args ...any) { log.Info(fmt.Sprintf(format, args...)) })
	})
	cfg.Swarm = device
	return cfg, device, nil
}

func (l meshAgentLaunch) route() swarm.Route { return swarm.Route{Socket: l.Socket, Peers: l.Peers} }
