package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/compose"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/internal/image"
	"github.com/formthefog/formation/store"
)

type upOptions struct {
	project       compose.Options
	pull          string
	detach        bool
	noCache       bool
	recreate      bool
	removeOrphans bool
	dryRun        bool
}

func newUpCommand(a *app) *cobra.Command {
	var o upOptions
	c := &cobra.Command{
		Use: "up [SERVICE...]", Short: "run the services of a compose file on the swarm",
		Long: `Runs each service of compose.yaml as the instance PROJECT-SERVICE. form first checks and builds
all services. They then start in the order of depends_on, and find each other by name. A second
form up replaces only the services that have changed.

Once the services are ready, form shows their output and forwards their ports to 127.0.0.1.
Ctrl-C ends that, but the services keep running until form down.

Variables are sent as secrets. Mounted files from this machine are copied into the pack, which
members of the swarm can read. --dry-run lists every difference from Docker.`,
		Example: "  form up --dry-run\n  form up\n  form up -d --public web\n  form up -f compose.yaml -f compose.prod.yaml -p shop",
		RunE: func(cmd *cobra.Command, args []string) error {
			o.project.Services = args
			return a.runUp(cmd.Context(), o)
		},
	}
	f := c.Flags()
	addProjectFlags(f, &o.project)
	f.BoolVarP(&o.detach, "detach", "d", false, "return when the services are ready")
	f.BoolVar(&o.detach, "wait", false, "the same as --detach")
	f.BoolVar(&o.project.Build, "build", false, "fail if a Dockerfile is missing; changed sources are always built")
	f.StringVar(&o.pull, "pull", "policy", "when to pull images: always, missing, never, or policy (as the file says)")
	f.BoolVar(&o.noCache, "no-cache", false, "run every build step again")
	f.BoolVar(&o.recreate, "force-recreate", false, "restart the named services, or all, even if they are unchanged")
	f.BoolVar(&o.removeOrphans, "remove-orphans", false, "take down services that are no longer in the file; their volumes stay")
	f.StringArrayVar(&o.project.Public, "public", nil, "make this service's first port public through ingress nodes (repeatable)")
	f.BoolVar(&o.dryRun, "dry-run", false, "only show the services and all findings; needs no swarm and no image")
	return c
}

func (o upOptions) recreates(service string) bool {
	return o.recreate && (len(o.project.Services) == 0 || slices.Contains(o.project.Services, service))
}

func (o upOptions) pullPolicy(file image.PullPolicy) image.PullPolicy {
	if o.pull == "policy" {
		return file
	}
	return image.PullPolicy(o.pull)
}

func (a *app) runUp(ctx context.Context, o upOptions) error {
	if !slices.Contains([]image.PullPolicy{image.PullAlways, image.PullMissing, image.PullNever}, o.pullPolicy(image.PullMissing)) {
		return usererr.Errorf(api.ExitUsage, "--pull: %q is not always, missing, never or policy", o.pull)
	}
	p, err := a.loadProject(ctx, o.project, compose.Load)
	if err != nil {
		return err
	}
	err = a.reportFindings(p.Findings)
	if o.dryRun {
		return errors.Join(err, a.p.PrintResult(p, func(w io.Writer) { writeProject(w, p) }))
	}
	if err != nil {
		return err
	}
	d := &deployment{app: a, options: o, project: p}
	// The store is closed before the logs are followed, which may take days.
	err = a.withStoreAndSwarm(ctx, func(s *store.Store, c *client.Client) (err error) {
		d.store, d.conn = s, c
		if err := d.prepareServices(ctx); err != nil {
			return err
		}
		if err = d.startServices(ctx); err == nil {
			err = d.handleOrphans(ctx)
		}
		return errors.Join(err, d.printAnswer())
	})
	if err != nil {
		return err
	}
	running := slices.DeleteFunc(d.services, func(s *upService) bool { return s.Replicas == 0 || s.err != nil })
	if !o.detach {
		return a.attachServices(ctx, p.Name, running)
	}
	for _, s := range running {
		for _, port := range s.Ports {
			a.p.Note("to reach %s from this machine: form forward %d:%d %s", s.Name, port.Local, port.Target, s.Instance)
		}
	}
	return nil
}

type serviceChange struct {
	Service string `json:"service"`
	change
	Error string `json:"error,omitempty"`
}

func (a *app) printServiceChanges(list []serviceChange) error {
	return a.p.PrintResult(list, func(w io.Writer) {
		for _, c := range list {
			fmt.Fprintln(w, c.change)
		}
	})
}

func (d *deployment) printAnswer() error {
	var list []serviceChange
	for _, s := range d.services {
		c := serviceChange{Service: s.Name, change: change{s.id, s.Instance, s.done}}
		if s.err != nil {
			c.Error = s.err.Error()
		}
		list = append(list, c)
	}
	list = append(list, d.removed...)
	if d.options.detach {
		return d.app.printServiceChanges(list)
	}
	for _, c := range list { // further events follow
		if err := d.app.p.Event(c, c.String()); err != nil {
			return err
		}
	}
	return nil
}

func writeProject(w io.Writer, p *compose.Project) {
	var rows [][]string
	for _, s := range p.Services {
		from := s.Image
		if s.Build != nil {
			from = s.Build.Dockerfile
		}
		var ports, volumes, after []string
		for _, port := range s.Ports {
			ports = append(ports, strings.TrimPrefix(fmt.Sprintf("%d:%d", port.Local, port.Target), "0:"))
		}
		if s.Public {
			ports = append(ports, "public")
		}
		for _, v := range s.Volumes {
			volumes = append(volumes, v.Path)
		}
		for _, dep := range s.DependsOn {
			after = append(after, dep.Service)
		}
		cell := func(list ...string) string { return cmp.Or(strings.Join(list, ","), "-") }
		rows = append(rows, []string{s.Instance, cell(from), strconv.Itoa(s.Replicas), strconv.Itoa(s.VCPU), phrase.Bytes(s.MemoryBytes), cell(ports...), cell(volumes...), cell(after...)})
	}
	if len(rows) > 0 {
		cli.Table(w, []string{"INSTANCE", "FROM", "REPLICAS", "VCPU", "MEMORY", "PORTS", "VOLUMES", "AFTER"}, rows)
	}
}
