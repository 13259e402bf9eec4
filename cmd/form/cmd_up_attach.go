package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/compose"
	"github.com/formthefog/formation/crdt"
)

const (
	attachLines = 200 // earlier log lines to show
	attachRetry = time.Second
)

var errProjectEnded = errors.New("all services have ended")

// attachServices shows logs and forwards ports until ctx ends or no service runs.
func (a *app) attachServices(ctx context.Context, project string, services []*upService) (err error) {
	c, err := a.connect(ctx)
	if err != nil {
		return err
	}
	a.p.Note("Ctrl-C stops the logs and port forwards; to stop the services: form down -p %s", project)
	g, gctx := errgroup.WithContext(ctx)
	for _, s := range services {
		for _, port := range s.Ports {
			g.Go(func() error { return a.forwardService(gctx, c, s, port) })
		}
		for slot := 0; s.Attach && slot < s.Replicas; slot++ {
			g.Go(func() error { return a.followReplica(gctx, c, s, slot) })
		}
	}
	g.Go(func() error { return a.watchServices(gctx, c, services) })
	if err := g.Wait(); !errors.Is(err, errProjectEnded) {
		return ignoreInterrupt(ctx, err)
	}
	a.p.Note("%v", errProjectEnded)
	return nil
}

// awaitRetry pauses between two attempts, and reports whether to make another.
func awaitRetry(ctx context.Context) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(attachRetry):
		return true
	}
}

// watchServices re-encrypts secrets for replicas that have moved. It returns errProjectEnded once
// all services are stopped or deleted.
func (a *app) watchServices(ctx context.Context, c *client.Client, services []*upService) error {
	warned := false
	for awaitRetry(ctx) {
		running := false
		var failure error
		for _, s := range services {
			i, err := c.API().Instance(ctx, s.id)
			if api.ExitCode(err) == api.ExitNotFound {
				continue
			}
			if running = running || i.Desired.Phase != string(crdt.PhaseStopped); err == nil {
				_, err = c.ResyncSecrets(ctx, i)
			}
			if err != nil {
				failure = err
			}
		}
		if !running {
			return errProjectEnded
		}
		if failure != nil && !warned && ctx.Err() == nil {
			a.p.Warn("%v; form keeps trying", failure)
		}
		warned = failure != nil
	}
	return ctx.Err()
}

func (a *app) forwardService(ctx context.Context, c *client.Client, s *upService, port compose.Port) error {
	l, err := listenLocal(port.Local, port.Target)
	if err != nil {
		a.p.Warn("%s cannot use local port %d, and gets a free one: %v", s.Name, port.Local, err)
		if l, err = listenLocal(0, port.Target); err != nil {
			return err
		}
	}
	v := struct {
		Service string `json:"service"`
		Listen  string `json:"listen"`
		Port    int    `json:"port"`
	}{s.Name, l.Addr().String(), port.Target}
	if err := a.p.Event(v, fmt.Sprintf("%s -> %s:%d", v.Listen, s.Name, v.Port)); err != nil {
		return errors.Join(err, l.Close())
	}
	return a.serveForward(ctx, c, l, s.id, client.Ref{Text: s.Instance, Name: s.Instance, Slot: -1}, port.Target)
}

// followReplica prints the log of a slot across restarts and moves.
func (a *app) followReplica(ctx context.Context, c *client.Client, s *upService, slot int) error {
	label := s.Name
	if s.Replicas > 1 {
		label = fmt.Sprintf("%s/%d", s.Name, slot)
	}
	var recent []string
	var printErr error
	for {
		repeated := recent // a new stream begins with lines that were printed already
		err := streamLog(ctx, c, s.id, slot, func(l api.LogLine) error {
			if at := slices.Index(repeated, l.Text); at >= 0 {
				repeated = repeated[at+1:]
				return nil
			}
			repeated, recent = nil, append(recent[max(0, len(recent)+1-attachLines):], l.Text)
			printErr = a.p.Event(struct {
				Service string `json:"service"`
				api.LogLine
			}{s.Name, l}, label+" | "+l.Text)
			return printErr
		})
		a.logger().Debug("log stream ended", "replica", label, "err", err) // normal at each restart
		if printErr != nil || !awaitRetry(ctx) {
			return printErr
		}
	}
}

func streamLog(ctx context.Context, c *client.Client, id string, slot int, line func(api.LogLine) error) error {
	i, err := c.API().Instance(ctx, id)
	if err != nil {
		return err
	}
	list, err := client.ReachableReplicas(i, client.Ref{Slot: slot})
	if err != nil {
		return err
	}
	node, err := c.APIOf(ctx, list[0].Node)
	if err != nil {
		return err
	}
	return node.Logs(ctx, id, api.LogOptions{Slot: slot, Follow: true, Tail: attachLines}, line)
}
