package main

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/meshagent"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/wg"
)

// A new connection waits at most meshWait for the mesh, and only meshGrace once the replica's host
// has answered. Tests on slow machines change both.
var (
	meshWait  = 3 * time.Second
	meshGrace = time.Second
)

// forcedMeshWait is how long --via mesh waits.
const forcedMeshWait = 30 * time.Second

// via is the value of --via: the path of a connection to a guest.
type via string

const (
	viaAuto   via = "auto"
	viaMesh   via = "mesh"
	viaStream via = "stream"
)

func (v *via) String() string { return string(*v) }
func (v *via) Type() string   { return "WAY" }

func (v *via) Set(s string) error {
	if w := via(s); w != viaAuto && w != viaMesh && w != viaStream {
		return fmt.Errorf("%q is not auto, mesh or stream", s)
	}
	*v = via(s)
	return nil
}

func (a *app) addViaFlag(f *pflag.FlagSet) {
	a.via = viaAuto
	f.Var(&a.via, "via", "path to the guest: mesh, stream (through the replica's host), or auto (the mesh if it answers)")
}

// shouldTryMesh reports whether to try the mesh for a replica.
func (a *app) shouldTryMesh(r api.Replica) (bool, error) {
	off := a.getenv("FORM_AGENT") == "off"
	switch {
	case a.via == viaMesh && off:
		return false, usererr.Errorf(api.ExitUsage, "--via mesh needs the mesh agent, but FORM_AGENT is off").Hint("to connect without the agent, use --via stream")
	case a.via == viaMesh:
		return true, nil
	}
	return a.via == viaAuto && !off && r.MeshKey != nil, nil
}

// ownDevice is this machine's identity on the mesh.
type ownDevice struct {
	key     ed25519.PrivateKey
	mesh    wg.Key // private
	owner   stmt.Key
	network stmt.NetworkID
	stmt.Settings
	delegated bool // the caller has only a device key, so it cannot register itself
}

func (d ownDevice) identity() meshagent.Identity {
	return meshagent.Identity{Network: d.network, Settings: d.Settings, Owner: d.owner, Device: stmt.KeyOf(d.key)}
}

// deviceKeys returns the keys of this machine's devices.
func (a *app) deviceKeys() (keys []stmt.Key, err error) {
	for _, path := range []string{a.kitDir().Device(), a.kitDir().Interface()} {
		key, err := kit.LoadDevice(path)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
			continue // missing, or readable only by root
		}
		if err != nil {
			return nil, err
		}
		keys = append(keys, stmt.KeyOf(key))
	}
	return keys, nil
}

// errNoDevice means that this machine has no device key, and form will not create one by default.
var errNoDevice = errors.New("this machine is not a device on the mesh")

// ensureDevice returns this machine's device. It creates and registers one if necessary.
func (a *app) ensureDevice(ctx context.Context, c *client.Client) (d ownDevice, err error) {
	if d.owner, err = a.ownerKey(); err != nil {
		return d, err
	}
	if d.network, d.Settings, err = c.NetworkSettings(ctx); err != nil {
		return d, err
	}
	key, err := a.openKey()
	if err != nil {
		return d, err
	}
	if d.delegated = stmt.KeyOf(key) != d.owner; d.delegated {
		d.key = key
		d.mesh, err = kit.MeshKey(key)
		return d, err
	}
	path := a.kitDir().Device()
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) && a.usesForeignKey() && a.via != viaMesh {
		return d, errNoDevice
	}
	var made bool
	if d.key, made, err = kit.LoadOrCreateDevice(path); err != nil {
		return d, err
	}
	if d.mesh, err = kit.MeshKey(d.key); err != nil || !made {
		return d, err
	}
	return d, a.registerDevice(ctx, c, d, deviceName(os.Hostname))
}

// usesForeignKey reports whether the key is not the kit's. Such a key usually belongs to a CI job,
// which would otherwise register every machine that it runs on.
func (a *app) usesForeignKey() bool {
	k, err := a.loadKit()
	return err != nil || k.Owner == "" || a.getenv("FORM_KEY_FILE") != ""
}

// deviceName turns the host name into a device name, or "" if that is impossible.
func deviceName(hostname func() (string, error)) string {
	name, err := hostname()
	if err != nil {
		return ""
	}
	name, _, _ = strings.Cut(strings.ToLower(name), ".")
	name = strings.Trim(strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= '0' && r <= '9' {
			return r
		}
		return '-'
	}, name), "-")
	return strings.Trim(name[:min(len(name), 48)], "-")
}

// registerDevice adds a device and its mesh key to the owner's devices, unless it is there already.
func (a *app) registerDevice(ctx context.Context, c *client.Client, d ownDevice, name string) error {
	self := stmt.KeyOf(d.key)
	want := crdt.Device{Key: self, Name: name, MeshKey: stmt.Key(d.mesh.PublicKey())}
	if d.delegated {
		return usererr.Errorf(api.ExitNotAllowed, "this key is not the owner's, so it cannot register itself on the mesh").
			Hint("ask the owner to run: {form key device add %s --may shell:APP --mesh %x}", self, want.MeshKey[:])
	}
	signer, err := a.openKey() // c may have connected with the device's key
	if err != nil {
		return err
	}
	au, err := c.LoadAuthorWith(ctx, signer)
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(au.Devices(), func(o crdt.Device) bool { return o.Key == self }); i >= 0 {
		old := au.Devices()[i]
		if old.MeshKey == want.MeshKey {
			return nil
		}
		want.Name = old.Name
	}
	raws, err := au.SetDevice(want)
	switch {
	case errors.Is(err, stmt.ErrInvalid):
		return usererr.Errorf(api.ExitNotAllowed, "%w", err).Hint("to make this machine a new device, delete its key: %s", a.kitDir().Device())
	case errors.Is(err, crdt.ErrQuota):
		return usererr.Errorf(api.ExitNotAllowed, "%w", err).Hint("remove a device that you no longer use: {form key device ls}, {form key device rm}")
	case err != nil:
		return client.ExplainSignError("register this machine as a device", "", err)
	}
	_, err = c.API().Submit(ctx, raws)
	return err
}

// meshAgentLaunch is the configuration of a mesh agent. It contains secrets, so the mesh agent reads it from
// standard input.
type meshAgentLaunch struct {
	Socket  string   `json:"socket,omitempty"`
	Peers   []string `json:"peers,omitempty"`
	Ticket  string   `json:"ticket,omitempty"`
	Network string   `json:"network"`
	stmt.Settings
	Owner stmt.Key `json:"owner"`
	Seed  []byte   `json:"seed"` // of the device's key
}

func newMeshAgentLaunch(w swarm.Route, d ownDevice) meshAgentLaunch {
	l := meshAgentLaunch{Socket: w.Socket, Peers: w.Peers, Network: d.network.String(), Settings: d.Settings, Owner: d.owner, Seed: d.key.Seed()}
	if w.Ticket != nil {
		l.Ticket = w.Ticket.String()
	}
	return l
}

// selfCommand returns the command line that runs this program with args and the current kit.
// --config also shows in the process list which kit a background process belongs to.
func (a *app) selfCommand(args ...string) ([]string, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find this program: %w", err)
	}
	config, err := filepath.Abs(a.kitDir().Config)
	return append([]string{self, "--config", config}, args...), err
}

// ensureMeshAgent starts the device's mesh agent if necessary, and returns its location.
func (a *app) ensureMeshAgent(ctx context.Context, d ownDevice) (meshagent.Location, error) {
	place, err := meshagent.DefaultLocation(d.identity(), a.getenv)
	if err != nil {
		return place, err
	}
	return place, place.EnsureRunning(ctx, func(ctx context.Context) error {
		w, err := a.findRoute()
		if err != nil {
			return err
		}
		argv, err := a.selfCommand("net", "agent", "run")
		if err != nil {
			return err
		}
		return meshagent.Start(ctx, argv, newMeshAgentLaunch(w, d), filepath.Join(a.kitDir().Cache, "agent.log"))
	})
}

// meshPath finds a path to a replica over the mesh. If the nodes do not know the device, it
// registers the device again.
func (a *app) meshPath(ctx context.Context, c *client.Client, d ownDevice, t meshagent.Target, hasty bool) (*meshagent.Path, error) {
	reach := func() (*meshagent.Path, error) {
		place, err := a.ensureMeshAgent(ctx, d)
		if err != nil {
			return nil, err
		}
		return meshagent.Reach(ctx, place.Socket(), t, hasty)
	}
	p, err := reach()
	if !errors.Is(err, meshagent.ErrUnlisted) || ctx.Err() != nil {
		return p, err
	}
	if err := a.registerDevice(ctx, c, d, deviceName(os.Hostname)); err != nil {
		return nil, err
	}
	return reach()
}

// meshTarget identifies a replica for the mesh agent. If the user typed an address, the replica
// must have that address.
func meshTarget(i api.Instance, r api.Replica, h client.Ref) meshagent.Target {
	t := meshagent.Target{Instance: i.ID, Slot: r.Slot, Node: r.Node}
	if at, err := netip.ParseAddr(h.Name); err == nil {
		t.Address = at
	}
	return t
}

// dialReplica connects to a port of one replica, by the path that --via selects. With auto, it
// probes the mesh and the replica's host at once, but makes only one connection to the guest: over
// the mesh if that answers in time. byMesh reports which path it used.
func (a *app) dialReplica(
	ctx context.Context, c *client.Client, i api.Instance, r api.Replica, h client.Ref, port int,
) (conn net.Conn, byMesh bool, err error) {
	stream := func() (net.Conn, bool, error) {
		conn, err := c.Proxy(ctx, r.Node, api.ProxyRequest{Instance: i.ID, Slot: r.Slot, Port: port})
		return conn, false, err
	}
	tries, err := a.shouldTryMesh(r)
	if err != nil {
		return nil, false, err
	}
	spec, err := c.VerifiedSpec(ctx, i.ID)
	if err = cmp.Or(err, c.RefuseLocked(ctx, i.ID)); err != nil {
		return nil, false, err
	}
	if !tries || spec.IsConfidential() && a.via == viaAuto { // the owner's stream is encrypted too, and reaches every port
		return stream()
	}
	d, err := a.ensureDevice(ctx, c)
	if err != nil && a.via == viaAuto && ctx.Err() == nil {
		a.logger().Debug("not using the mesh: no device", "err", err)
		return stream()
	}
	if err != nil {
		return nil, false, err
	}
	conn, err = a.dialMesh(ctx, c, d, meshTarget(i, r, h), port)
	switch {
	case err == nil:
		return conn, true, nil
	case ctx.Err() != nil:
		return nil, false, ctx.Err()
	case errors.Is(err, meshagent.ErrRefused) && a.via == viaMesh:
		return nil, false, usererr.Errorf(api.ExitFailed, "nothing listens on port %d of %s/%d on the mesh", port, i.Name, r.Slot).
			Hint("if the app listens on another address, use --via stream")
	case a.via == viaMesh:
		return nil, false, meshError(i, r, err)
	}
	// Fall back even after a refusal: the app may listen on the address that streams reach.
	a.logger().Debug("not using the mesh: falling back to a stream", "err", err)
	return stream()
}

func meshError(i api.Instance, r api.Replica, err error) error {
	if _, known := errors.AsType[*usererr.Error](err); known {
		return err
	}
	e := usererr.Errorf(api.ExitUnreachable, "cannot reach %s/%d over the mesh: %w", i.Name, r.Slot, err)
	if r.MeshKey == nil {
		e.Hint("its guest has no mesh key: it is isolated or still booting, or its base has no WireGuard")
	}
	return e.Hint("to connect through its host, use --via stream")
}

var errMeshSlow = errors.New("the mesh did not answer in time")

// dialMesh connects over the mesh. With --via auto, it gives up meshGrace after libp2p has reached
// the host, or at once if the replica has recently been silent on the mesh.
func (a *app) dialMesh(ctx context.Context, c *client.Client, d ownDevice, t meshagent.Target, port int) (net.Conn, error) {
	wait := forcedMeshWait
	if a.via == viaAuto {
		wait = meshWait
	}
	ctx, cancel := context.WithTimeoutCause(ctx, wait, errMeshSlow)
	defer cancel()
	type reached struct {
		path *meshagent.Path
		err  error
	}
	paths := make(chan reached, 1)
	reach := func(hasty bool) {
		p, err := a.meshPath(ctx, c, d, t, hasty)
		paths <- reached{p, err}
	}
	go reach(a.via == viaAuto)
	var host chan error // nil if the host is not probed, or has answered
	var noHost error
	if a.via == viaAuto {
		host = make(chan error, 1)
		go func() { host <- c.Reach(ctx, t.Node) }()
	}
	var grace <-chan time.Time
	for {
		select {
		case r := <-paths:
			if errors.Is(r.err, meshagent.ErrSilent) {
				if host != nil {
					noHost, host = <-host, nil
				}
				if noHost != nil { // the host is unreachable, so only the mesh is left
					go reach(false)
					continue
				}
			}
			if r.err != nil {
				return nil, r.err
			}
			return r.path.Dial(ctx, uint16(port))
		case err := <-host:
			noHost, host = err, nil
			if err == nil {
				grace = time.After(meshGrace)
			}
		case <-grace:
			cancel()
			if r := <-paths; r.err == nil {
				return nil, errors.Join(errMeshSlow, r.path.Close())
			}
			return nil, errMeshSlow
		}
	}
}
