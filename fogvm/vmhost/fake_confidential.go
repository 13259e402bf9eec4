package vmhost

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync"

	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/ownerstream"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
)

// FakeSecretCommand prints the value of the secret that its argument names, as the fake VM has it.
const FakeSecretCommand = "fake-secret"

// fakeHeaderAt is where a confidential fake VM keeps a disk's header, like the second copy of a real one. Its generation
// follows, which each write of the guest raises. The guest does not encrypt what it writes.
const fakeHeaderAt = custody.HeaderArea / 2

// fakeGate is the confidential part of a fake VM. It runs the real rules for keys, disks and the owner's stream,
// as on a simulated processor.
type fakeGate struct {
	*fakeVM
	custody *custody.Guest
	meshKey string

	disksMu sync.Mutex
	headers map[custody.DiskRole]*fakeHeader // of the accepted disks
	booted  *custody.Unlocked                // under mu; nil until it has all its disks
}

type fakeHeader struct {
	custody.DiskHeader
	generation uint64
}

// addGate hides the VM's keys until its guest is unlocked.
func (v *fakeVM) addGate() {
	v.gate = &fakeGate{fakeVM: v, custody: custody.NewGuest(custody.GuestConfig{}), meshKey: v.status.MeshKey, headers: map[custody.DiskRole]*fakeHeader{}}
	if v.status.SSHHostKey, v.status.MeshKey = "", ""; !v.vm.IsKeyKeeper() {
		v.status.SetReason(codes.AwaitsKey, "waits for its key")
	}
}

// report changes what the guest says about itself, also while the VM is paused.
func (g *fakeGate) report(change func(*vmspec.Status)) {
	g.updateStatus(func(s *vmspec.Status) {
		if g.held.Phase != "" {
			s = &g.held
		}
		if g.status.ShimPID != 0 {
			change(s)
		}
	})
}

// follow boots the guest once it may, and then keeps its secrets current, until the VM ends.
func (g *fakeGate) follow() {
	if g.vm.IsKeyKeeper() {
		g.becomeReady()
	}
	for wakeup.Wait(g.running, g.custody.Changed()) {
		u, err := g.custody.Unlocked()
		if u != nil {
			err = g.boot(u)
		}
		if errors.Is(err, custody.ErrOlderDisk) {
			g.report(func(s *vmspec.Status) { s.SetReason(codes.OlderDisk, err.Error()) })
		} else if err != nil {
			g.terminate(err.Error())
		}
	}
}

func (g *fakeGate) boot(u *custody.Unlocked) error {
	secrets, err := g.custody.Secrets()
	g.mu.Lock()
	hasBooted := g.booted != nil
	if err == nil {
		g.secrets = nil
		for _, s := range secrets {
			g.secrets = append(g.secrets, guestwire.Secret{Name: s.Name, Env: s.Env, Value: s.Frame.Value()})
		}
	}
	g.mu.Unlock()
	if hasBooted {
		return nil // a running guest keeps the secrets that it has
	}
	if err == nil && !u.IsLocked() { // a locked guest has a new root disk at each boot
		err = g.openDisk(u, custody.RootDisk)
	}
	if err == nil && g.vm.VolumeBytes > 0 {
		err = g.openDisk(u, custody.VolumesDisk)
	}
	if err != nil {
		return err
	}
	g.report(func(s *vmspec.Status) {
		g.booted = u
		s.SetReason("", "")
		if s.SSHHostKey, s.MeshKey = guestwire.HostKeySeed(u.Key.HostKeySeed(u.Launch.Slot)).Public(), g.meshKey; s.MeshKey != "" {
			s.MeshKeyProof = base64.RawStdEncoding.EncodeToString(u.Key.ProveMeshKey(u.Launch.Slot, s.MeshKey))
		}
	})
	g.playApp()
	return nil
}

var fakeDiskNames = map[custody.DiskRole]string{custody.RootDisk: "root", custody.VolumesDisk: "volumes"}

// openDisk accepts a disk, and formats it if it is blank.
func (g *fakeGate) openDisk(u *custody.Unlocked, role custody.DiskRole) error {
	g.disksMu.Lock()
	defer g.disksMu.Unlock()
	stored := make([]byte, custody.SealedHeaderSize+8)
	err := g.accessDisk(fakeDiskNames[role], fakeHeaderAt, stored, false)
	header, found := &fakeHeader{DiskHeader: custody.NewDiskHeader()}, custody.FoundDisk{Blank: slices.Max(stored) == 0}
	if err == nil && !found.Blank {
		header.DiskHeader, found.Inherited, err = g.custody.OpenHeader(stored[:custody.SealedHeaderSize], role)
		header.generation = binary.BigEndian.Uint64(stored[custody.SealedHeaderSize:])
		found.ID, found.Generation = header.ID, header.generation
	}
	if err == nil {
		err = g.custody.AcceptDisk(role, found)
	}
	if err != nil {
		return err
	}
	g.headers[role] = header
	return g.commit(u, role)
}

// commit raises the generation of a disk, and marks it. The caller holds disksMu.
func (g *fakeGate) commit(u *custody.Unlocked, role custody.DiskRole) error {
	h := g.headers[role]
	h.generation++
	stored := binary.BigEndian.AppendUint64(u.SealHeader(h.DiskHeader, role), h.generation)
	if err := g.accessDisk(fakeDiskNames[role], fakeHeaderAt, stored, true); err != nil {
		return err
	}
	return g.custody.MarkDisk(role, h.ID, h.generation)
}

// noteWrite commits a disk to which the app has written.
func (g *fakeGate) noteWrite(name string) error {
	u := g.bootedWith()
	g.disksMu.Lock()
	defer g.disksMu.Unlock()
	for role := range g.headers { // any order: one matches
		if u != nil && fakeDiskNames[role] == name {
			return g.commit(u, role)
		}
	}
	return nil
}

func (g *fakeGate) bootedWith() *custody.Unlocked {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.booted
}

// serve handles the streams that a confidential guest treats differently, and reports whether req is one.
func (g *fakeGate) serve(req shimwire.Request, c net.Conn) bool {
	switch u := g.bootedWith(); {
	case req.Op == shimwire.OpCustody:
		var call custody.Call
		if custody.ReadMessage(c, custody.MaxMessage, &call) == nil {
			_ = custody.WriteMessage(c, g.custody.Handle(call)) // the host may be gone
		}
	case req.Op == shimwire.OpOwner && u != nil:
		server := ownerstream.Server{
			Identity: u.Key.Identity(), Instance: u.Launch.Instance, Slot: u.Launch.Slot, Locked: u.IsLocked(), View: g.custody.View, Open: g.openForOwner,
		}
		_ = server.Serve(g.running, c) // the client has been told
	case req.Op == shimwire.OpOwner: // without the key, it cannot prove who it is
	case req.Op == shimwire.OpExec:
		_ = guestwire.WriteFrame(c, guestwire.FrameError, []byte("a confidential guest runs no command for its host"))
	default:
		return false
	}
	return true
}

func (g *fakeGate) openForOwner(ctx context.Context, r ownerstream.Request) (use func(*tls.Conn), err error) {
	switch {
	case r.Exec != nil:
		return func(c *tls.Conn) {
			go io.Copy(io.Discard, c) // no fake command reads its input
			g.runCommand(*r.Exec, c)
		}, r.Exec.Validate()
	case r.Port == FakeClosedPort && g.f.Serve == nil:
		return nil, ErrPortClosed
	case r.Port != 0:
		return func(c *tls.Conn) { g.servePort(r.Port, c) }, nil
	case r.Logs != nil:
		return func(c *tls.Conn) { g.sendLog(ctx, *r.Logs, c) }, nil
	case r.Status:
		return g.sendStatus, nil
	}
	return nil, errors.New("the request asks for nothing")
}

func (g *fakeGate) sendStatus(c *tls.Conn) {
	g.mu.Lock()
	s := g.status
	g.mu.Unlock()
	phase := map[vmspec.Phase]guestwire.Phase{vmspec.Running: guestwire.PhaseReady, vmspec.Unhealthy: guestwire.PhaseUnhealthy}[s.Phase]
	_ = json.NewEncoder(c).Encode(guestwire.Status{Phase: cmp.Or(phase, guestwire.PhaseStarting), Reason: s.Reason, Why: s.Why, Restarts: s.Restarts}) // the client may be gone
}

func (g *fakeGate) sendLog(ctx context.Context, o ownerstream.LogOptions, c *tls.Conn) {
	g.mu.Lock()
	at := g.status.StartedAt
	g.mu.Unlock()
	lines := strings.Split(strings.TrimSuffix(cmp.Or(g.run.Output, g.vm.ID+" started\n"), "\n"), "\n")
	if o.Tail < 0 || at.Before(o.Since) || o.Pack != "" && o.Pack != g.vm.Pack {
		lines = nil
	} else if o.Tail > 0 {
		lines = lines[max(0, len(lines)-o.Tail):]
	}
	out := json.NewEncoder(c)
	for _, text := range lines {
		if out.Encode(ownerstream.LogLine{Time: at, Text: []byte(text)}) != nil {
			return
		}
	}
	if o.Follow {
		_, _ = io.Copy(io.Discard, c) // until the client leaves, or ctx closes the stream
	} else if ctx.Err() == nil {
		_ = out.Encode(ownerstream.LogLine{End: true}) // the client may be gone
	}
}

func (v *fakeVM) secretValue(name string) ([]byte, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, s := range v.secrets {
		if s.Name == name {
			return s.Value, nil
		}
	}
	return nil, errors.New("no secret " + name)
}
