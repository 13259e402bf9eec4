package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/owner/app/logs"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/owner/project/deploy"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

const attachLines = 200 // earlier log lines to show

var errProjectEnded = errors.New("all services have ended")

// attachServices shows logs and forwards ports until ctx ends or no service runs.
func (a *app) attachServices(ctx context.Context, project string, services []deploy.Running) error {
	return a.withFollower(func(swarm *client.Redialer) error { return a.attachThrough(ctx, swarm, project, services) })
}

func (a *app) attachThrough(ctx context.Context, swarm *client.Redialer, project string, services []deploy.Running) error {
	a.p.Note("Ctrl-C stops the logs and port forwards; to stop the services: {form down -p %s}", project)
	g, gctx := errgroup.WithContext(ctx)
	for _, s := range services {
		for _, port := range s.Ports {
			g.Go(func() error { return a.forwardService(gctx, swarm, s, port) })
		}
		for slot := 0; s.Attach && slot < s.Replicas; slot++ {
			g.Go(func() error { return a.followReplica(gctx, swarm, s, slot) })
		}
	}
	g.Go(func() error {
		return client.KeepFollowing(gctx, swarm, func(ctx context.Context, c *client.Client, _ api.Node) error {
			return cmp.Or(deploy.Watch(ctx, c, services), errProjectEnded)
		})
	})
	if err := g.Wait(); !errors.Is(err, errProjectEnded) {
		return ignoreInterrupt(ctx, err)
	}
	a.p.Note("%v", errProjectEnded)
	return nil
}

func (a *app) forwardService(ctx context.Context, swarm client.Lender, s deploy.Running, port compose.Port) error {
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
	return a.serveForward(ctx, swarm, l, s.ID, client.Ref{Text: s.Instance, Name: s.Instance, Slot: -1, Service: s.Name}, port.Target)
}

func (a *app) followReplica(ctx context.Context, swarm *client.Redialer, s deploy.Running, slot int) error {
	label := s.Name
	if s.Replicas > 1 {
		label = fmt.Sprintf("%s/%d", s.Name, slot)
	}
	var shared api.Instance
	if s.RunsIn != "" {
		err := swarm.Use(ctx, func(c *client.Client) (err error) {
			shared, err = c.API().Instance(ctx, s.ID)
			return err
		})
		if err != nil {
			return err
		}
		shared, slot = appinfo.AsService(shared, s.ListCopies()[slot]), 0
	}
	quiet := progress.WithObserver(ctx, func(e progress.Event) {
		if e.Kind != client.KindConnect { // attachThrough reports an outage once for all replicas
			progress.Emit(ctx, e)
		}
	})
	return logs.Follow(quiet, swarm, s.ID, slot, attachLines, func(l api.LogLine) error {
		l, ok := logs.FilterService(shared, l)
		if !ok {
			return nil
		}
		return a.p.Event(struct {
			Service string `json:"service"`
			api.LogLine
		}{s.Name, l}, label+" | "+l.Text)
	})
}
