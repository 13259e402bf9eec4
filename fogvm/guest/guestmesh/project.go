package guestmesh

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store/run"
	"github.com/formthefog/formation/wg"
)

const (
	joinLimit      = time.Minute      // for the guest's own address and names
	handshakeLimit = 12 * time.Second // WireGuard tries three times in it
	pollInterval   = 50 * time.Millisecond
	// neighbourKeepalive makes both ends start a handshake when they learn of each other. The
	// end that learns last succeeds at once; the other would retry only after five seconds.
	neighbourKeepalive = 2 * time.Minute
	maxNeighbours      = 64
)

// project is the compose project of a guest; the zero value is none.
type project struct {
	name    string
	aliases []run.Alias
}

func (p project) isSet() bool { return p.name != "" || len(p.aliases) > 0 }

func (p project) hasInstance(instance string) bool {
	return p.name != "" && strings.HasPrefix(instance, p.name+"-") ||
		slices.ContainsFunc(p.aliases, func(a run.Alias) bool { return a.Instance == instance })
}

// resolveAlias implements dns.Config.Aliases. It never returns an instance outside the project:
// until the project's db exists, "db" must not lead to another database of the owner.
func (p project) resolveAlias(host string) (instances []string, certain bool) {
	for _, a := range p.aliases {
		if a.Name == host && !slices.Contains(instances, a.Instance) {
			instances = append(instances, a.Instance)
		}
	}
	if len(instances) > 0 || p.name == "" {
		return instances, len(instances) > 0
	}
	slot := ""
	if first, rest, ok := strings.Cut(host, "."); ok {
		if _, err := strconv.Atoi(first); err == nil {
			slot, host = first+".", rest
		}
	}
	if strings.Contains(host, ".") { // example.com is not the service example-com
		return nil, false
	}
	instances = []string{slot + run.ServiceInstance(p.name, host)}
	if p.hasInstance(host) { // members of a cluster tell each other their host names
		instances = append(instances, slot+host)
	}
	return instances, false
}

// isRunning reports whether a replica's VM is up, ready or not.
func (b roundView) isRunning(p reach.Party) bool {
	return p.Ready || slices.ContainsFunc(b.Claims(p.Instance), func(c crdt.Claim) bool {
		return c.Node == p.Node && c.Slot == p.Slot && c.StartedAt != 0 &&
			(c.Phase == crdt.ClaimLaunching || c.Phase == crdt.ClaimRunning || c.Phase == crdt.ClaimUnhealthy)
	})
}

// chooseNeighbours picks the peers that the guest's program may need at once: the running
// replicas of its project, or of its owner for a task without a project. It starts a handshake
// with them, and with tasks, which wait for this guest. m.mu is held.
func (m *Mesh) chooseNeighbours(parties []reach.Party, peers []wg.Peer) {
	m.neighbours = nil
	view := m.verifier.currentView()
	own, _ := view.Instance(m.pin.Instance)
	for i, p := range parties {
		spec, _ := view.Instance(p.Instance)
		_, isTask := guestwire.ParseTask(spec.Env)
		near := (m.project.hasInstance(p.Name) || m.isTask && !m.project.isSet()) && len(m.neighbours) < maxNeighbours
		waits := isTask && !own.Sleeps()
		// Each handshake would wake a peer that sleeps.
		if !near && !waits || p.Instance == "" || spec.Sleeps() || !view.isRunning(p) {
			continue
		}
		if near {
			m.neighbours = append(m.neighbours, p)
		}
		if peers[i].Endpoint.IsValid() {
			peers[i].Keepalive = neighbourKeepalive
		}
	}
}

// Await implements [guest.MeshWaiter].
func (m *Mesh) Await(ctx context.Context) error {
	select {
	case <-m.started:
	case <-m.failed:
		return errors.New("the guest could not join the mesh")
	case <-time.After(joinLimit):
		return errors.New("the guest's mesh interface has not come up")
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := retryUntil(ctx, joinLimit, m.checkJoined); err != nil {
		return err
	}
	return retryUntil(ctx, handshakeLimit, m.checkNeighbours)
}

// retryUntil calls check until it passes, and returns its last error after limit.
func retryUntil(ctx context.Context, limit time.Duration, check func() error) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		err := check()
		if err == nil {
			return nil
		}
		if !wakeup.Sleep(ctx, pollInterval) {
			return err
		}
	}
}

func (m *Mesh) checkJoined() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case !m.announced:
		return errors.New("the node has not announced this guest")
	case m.names != nil && !m.names.server.Started():
		return errors.New("the guest's name server has not started")
	}
	return nil
}

func (m *Mesh) checkNeighbours() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	peers, err := m.dev.Peers()
	if err != nil {
		return err
	}
	for _, p := range m.neighbours {
		_, located := m.endpoints[wg.Key(p.Key)]
		if !located || !slices.ContainsFunc(peers, func(s wg.Status) bool { return s.Key == wg.Key(p.Key) && !s.Handshake.IsZero() }) {
			return fmt.Errorf("%s/%d does not answer", p.Name, p.Slot)
		}
	}
	return nil
}
