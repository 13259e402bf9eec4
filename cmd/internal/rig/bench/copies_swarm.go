package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/jsonfile"
)

// swarm is some daemons with real VMs, and their owner, who talks to the first.
type swarm struct {
	*owner
	nodes  []*vmHost
	flags  []string // of every node
	ticket string
}

// withSwarm calls f with a swarm of one node, and then ends all of its processes. Instances that f
// ships before it adds nodes therefore run on the first.
func withSwarm(ctx context.Context, e *env, flags []string, f func(context.Context, *swarm) error) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Minute)
	defer cancel()
	first, err := startHost(ctx, e, "n0", flags...)
	if err != nil {
		return err
	}
	s := &swarm{nodes: []*vmHost{first}, flags: flags}
	defer func() {
		for _, n := range s.nodes {
			if n != nil {
				err = errors.Join(err, n.crash(), n.stopWithVMs())
			}
		}
	}()
	if s.owner, err = newOwner(ctx, e, first.formd); err != nil {
		return err
	}
	if s.ticket, err = s.lastLine(ctx, "net", "invite", "--role", "node,owner"); err != nil {
		return err
	}
	return f(ctx, s)
}

// startNode starts node i: the next one, or one that has ended.
func (s *swarm) startNode(ctx context.Context, e *env, i int) error {
	name := fmt.Sprint("n", i)
	n, err := startHost(ctx, e, name, append([]string{"--join", s.ticket, "--label", "node=" + name}, s.flags...)...)
	if err != nil {
		return err
	}
	if i == len(s.nodes) {
		s.nodes = append(s.nodes, nil)
	}
	s.nodes[i] = n
	return nil
}

// growToThree adds two nodes.
func (s *swarm) growToThree(ctx context.Context) error {
	if err := s.startNode(ctx, s.e, 1); err != nil {
		return err
	}
	return s.startNode(ctx, s.e, 2)
}

// ship starts one replica of a pack, and returns the instance's ID once it is ready.
func (s *swarm) ship(ctx context.Context, pack, name string, flags ...string) (string, error) {
	return s.lastLine(ctx, append([]string{"ship", pack, "--name", name, "--replicas", "1", "--wait", "--timeout", "5m"}, flags...)...)
}

// awaitCopies waits until this node runs the instance, with so many standbys in step.
func (h *vmHost) awaitCopies(ctx context.Context, id string, inStep int) error {
	var instance api.Instance
	err := pollUntil(ctx, fmt.Sprintf("%d standbys in step", inStep), func() (_ bool, err error) {
		if instance, err = h.client.Instance(ctx, id); err != nil || len(instance.Replicas) != 1 {
			return false, err
		}
		r := instance.Replicas[0]
		return r.Node.String() == h.peer && r.Ready && countInStep(r) == inStep, nil
	})
	if err != nil {
		return fmt.Errorf("%w; the instance: %+v", err, instance)
	}
	return nil
}

// get returns an answer of the node's API that is not JSON.
func (d *formd) get(ctx context.Context, path string) ([]byte, error) {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", d.socket)
	}}}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://localhost"+path, nil)
	if err != nil {
		return nil, err
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("GET %s: %s: %s", path, response.Status, body)
	}
	return body, err
}

// trafficLag is how long libp2p may take to add bytes to its totals.
const trafficLag = 2 * time.Second

// traffic returns the bytes that the node has "sent" or "received" on all its streams until now.
func (d *formd) traffic(ctx context.Context, direction string) (float64, error) {
	if err := sleepContext(ctx, trafficLag); err != nil {
		return 0, err
	}
	text, err := d.get(ctx, "/metrics")
	if err != nil {
		return 0, err
	}
	name := "formd_network_" + direction + "_bytes_total"
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, name+" "); ok {
			return strconv.ParseFloat(strings.TrimSpace(value), 64)
		}
	}
	return 0, fmt.Errorf("formd has no metric %s", name)
}

// crash kills the node's formd and its shims. Each QEMU dies with its shim.
func (h *vmHost) crash() error {
	err := h.cmd.Process.Kill()
	states, globErr := filepath.Glob(filepath.Join(h.dir, "vms", "*", "state.json"))
	for _, path := range states {
		var s vmspec.Status
		err = errors.Join(err, jsonfile.Read(path, &s))
		// The shim may have ended, and another process may have its number.
		if line, gone := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", s.ShimPID)); gone == nil && bytes.Contains(line, []byte(h.dir+"/")) {
			err = errors.Join(err, syscall.Kill(s.ShimPID, syscall.SIGKILL))
		}
	}
	return errors.Join(err, globErr)
}

// awaitPack waits until every node has the pack, so that no fetch disturbs a measurement.
func (s *swarm) awaitPack(ctx context.Context, pack string) error {
	return pollUntil(ctx, "the pack on every node", func() (bool, error) {
		nodes, err := s.nodes[0].client.Nodes(ctx)
		return len(slices.DeleteFunc(nodes, func(n api.Node) bool { return !slices.Contains(n.Holds, pack) })) == len(s.nodes), err
	})
}
