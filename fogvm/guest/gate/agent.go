package gate

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/logfile"
	"github.com/formthefog/formation/fogvm/guestwire/vmlog"
)

// serveAgent is the host of one agent, until the connection or ctx ends. Calls must not overlap.
func (g *gate) serveAgent(ctx context.Context, c io.ReadWriteCloser) error {
	r := g.currentReplica()
	if r == nil {
		return errors.Join(errors.New("an agent has connected before the guest has its key"), c.Close())
	}
	conn, err := guestwire.Connect(ctx, c)
	if err != nil {
		return err
	}
	g.copying.Lock()
	defer g.copying.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	var following sync.WaitGroup
	defer following.Wait()
	defer cancel() // closes conn
	following.Go(func() {
		defer cancel()
		_ = conn.Run(ctx, func(s guestwire.Status, _ error) { g.takeReport(s) }) // it ends with the agent
	})
	if !r.IsLocked() { // else nobody may read the output
		following.Go(func() {
			if err := g.keepOutput(r, conn); err != nil && ctx.Err() == nil {
				g.log.Warn("cannot keep the app's output", "err", err)
			}
		})
	}
	defer g.update(func() { g.agent = nil })
	s := session{gate: g, replica: r, conn: conn, taught: map[guestwire.Name]bool{}}
	g.await(ctx, func() bool { err = s.sendChanges(); return err != nil })
	return err
}

// keepOutput copies the app's output to the log on the root disk.
func (g *gate) keepOutput(r *replica, conn *guestwire.Conn) error {
	output, err := conn.Logs()
	if err != nil {
		return err
	}
	defer output.Close()
	file, err := vmlog.OpenWriter(logfile.LogAt(g.machine.logFile()), vmlog.StartOf(r.Launch.Root, string(r.Launch.Settings[:])))
	if err != nil {
		return err
	}
	_, err = io.Copy(file, output)
	return errors.Join(err, file.Close())
}

// awaitAgent returns the connection to a configured agent, or nil if ctx ends first.
func (g *gate) awaitAgent(ctx context.Context) (agent *guestwire.Conn) {
	g.await(ctx, func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		agent = g.agent
		return agent != nil
	})
	return agent
}

// session has what one agent has been sent.
type session struct {
	*gate
	replica *replica
	conn    *guestwire.Conn

	view          *crdt.View // nil: nothing was sent
	taught        map[guestwire.Name]bool
	secrets       []guestwire.Secret
	keys          []string
	sentLocations *[]guestwire.Location
	sentPower     *guestwire.Power
}

func (s *session) sendChanges() error {
	isFirst := s.view == nil
	if view := s.custody.View(); isFirst || view.Version() != s.view.Version() {
		s.view = view
		if err := errors.Join(s.sendStatements(), s.sendSecrets(), s.sendKeys()); err != nil {
			return err
		}
	}
	if isFirst {
		if err := s.conn.Configure(s.buildConfig()); err != nil {
			return err
		}
		s.update(func() { s.agent = s.conn })
	}
	s.mu.Lock()
	locations, power := s.locations, s.power
	s.mu.Unlock()
	var err error
	if locations != s.sentLocations {
		s.sentLocations, err = locations, s.conn.Locate(*locations)
	}
	if power != s.sentPower {
		s.sentPower, err = power, errors.Join(err, s.conn.Power(*power))
	}
	return err
}

func (s *session) buildConfig() guestwire.Config {
	r := s.replica
	cfg := r.config
	cfg.SyncsOften = r.Spec.HasCopies()
	cfg.SSHKeys = s.keys
	if !r.IsLocked() {
		cfg.SSHHostKeySeed = r.Key.HostKeySeed(r.Launch.Slot)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	cfg.Mesh = &guestwire.MeshConfig{
		Network: r.Network.Name, Root: r.Network.Root, Settings: r.Network.Settings, Owner: r.Launch.Owner, Node: r.Node, Home: s.home, HomeAddress: s.homeAt,
	}
	return cfg
}

func (s *session) sendStatements() error {
	var fresh [][]byte
	held := map[guestwire.Name]bool{}
	for _, h := range guestwire.HashStatements(s.custody.Statements()) {
		held[h.Name] = true
		if !s.taught[h.Name] {
			fresh = append(fresh, h.Raw)
		}
	}
	s.taught = held
	return s.conn.Teach(fresh)
}

// sendSecrets leaves the agent its old secrets while the new ones are incomplete.
func (s *session) sendSecrets() error {
	secrets, err := s.readSecrets()
	if err != nil {
		s.log.Warn("the app keeps its old secrets", "err", err)
	}
	if guestwire.EqualSecrets(secrets, s.secrets) {
		return nil
	}
	s.secrets = secrets
	return s.conn.SetSecrets(secrets)
}

// sendKeys follows the current spec. A deleted instance has no keys.
func (s *session) sendKeys() error {
	spec, _ := s.view.Instance(s.replica.Spec.ID)
	if s.replica.IsLocked() || slices.Equal(spec.SSHKeys, s.keys) {
		return nil
	}
	s.keys = append([]string{}, spec.SSHKeys...) // never nil: the agent would ignore null
	return s.conn.Authorize(s.keys)
}
