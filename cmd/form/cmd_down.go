package main

import (
	"context"
	"errors"
	"slices"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/compose"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/store"
)

type downOptions struct {
	project       compose.Options
	volumes       bool
	removeOrphans bool
}

func newDownCommand(a *app) *cobra.Command {
	var o downOptions
	c := &cobra.Command{
		Use: "down", Short: "stop the services of a compose file, and keep their data",
		Long: `Takes down the services that form up started, in all profiles. An instance that has volumes
or writable copies of your files is stopped, and form up starts it again with its data.
Other instances are deleted.

With -p and without -f, form reads no file and takes down all instances of the project.`,
		Example: "  form down\n  form down -p shop --volumes",
		Args:    noArgs(),
		RunE:    func(cmd *cobra.Command, _ []string) error { return a.runDown(cmd.Context(), o) },
	}
	addProjectFlags(c.Flags(), &o.project)
	c.Flags().BoolVarP(&o.volumes, "volumes", "v", false, "also delete the instances that have data")
	c.Flags().BoolVar(&o.removeOrphans, "remove-orphans", false, "also take down services that are no longer in the file")
	return c
}

// readProjectNames finds the project to take down. whole is true if no file limits its services.
func (a *app) readProjectNames(ctx context.Context, o compose.Options) (p *compose.Project, whole bool, err error) {
	if o.Name != "" && len(o.Files) == 0 {
		name, err := compose.ProjectLabel(o.Name)
		if err != nil {
			return nil, false, usererr.Errorf(api.ExitUsage, "%w", err)
		}
		return &compose.Project{Name: name, DockerName: o.Name}, true, nil
	}
	if p, err = a.loadProject(ctx, o, compose.LoadNames); err == nil && p.IsRefused() {
		err = a.reportFindings(p.Findings)
	}
	if e, ok := errors.AsType[*usererr.Error](err); ok {
		e.Hint("or name the project with -p alone, which needs no file")
	}
	return p, false, err
}

func (a *app) runDown(ctx context.Context, o downOptions) error {
	p, whole, err := a.readProjectNames(ctx, o.project)
	if err != nil {
		return err
	}
	return a.withStoreAndSwarm(ctx, func(s *store.Store, c *client.Client) (err error) {
		au, err := c.LoadAuthor(ctx)
		if err != nil {
			return err
		}
		var list []projectInstance
		for _, i := range a.findProject(ctx, c, s, au.Instances(), p) {
			if whole || o.removeOrphans || slices.Contains(p.DeclaredInstances, i.Name) {
				list = append(list, i)
			} else {
				a.warnOrphan(i)
			}
		}
		if len(list) == 0 {
			a.p.Warn("no service of project %s has an instance\nhint: to list your instances: form ls", p.Name)
		}
		done, err := a.takeDown(ctx, c, list, o.volumes)
		if err != nil {
			return err
		}
		return errors.Join(a.awaitStopped(ctx, c, done), a.printServiceChanges(done))
	})
}

func (a *app) warnOrphan(i projectInstance) {
	a.p.Warn("service %s is no longer in the file, but its instance %s remains\nhint: to take it down, add --remove-orphans", i.service, i.Name)
}

// takeDown stops the instances that have data, unless deleteData is set, and deletes the
// others. It signs all changes before it submits one.
func (a *app) takeDown(ctx context.Context, c *client.Client, list []projectInstance, deleteData bool) ([]serviceChange, error) {
	au, err := c.LoadAuthor(ctx)
	if err != nil {
		return nil, err
	}
	done := []serviceChange{}
	var all [][]byte
	for _, i := range list {
		var raws [][]byte
		action := "deleted"
		if i.hasData() && !deleteData {
			action = "stopped"
			raws, err = au.Set(i.ID, func(s *crdt.Spec) { s.Phase = crdt.PhaseStopped })
		} else {
			raws, err = au.Delete(i.ID)
		}
		if err != nil {
			return nil, client.ExplainSignError("take down "+i.Name, i.Name, err)
		}
		all, done = append(all, raws...), append(done, serviceChange{Service: i.service, change: change{i.ID, i.Name, action}})
	}
	if len(all) > 0 {
		if _, err := c.API().Submit(ctx, all); err != nil {
			return nil, err
		}
	}
	for _, i := range list {
		if i.hasData() && !deleteData {
			a.p.Note("%s keeps its data; to delete it: form rm %s", i.Name, i.Name)
		} else if i.hasVolumes() {
			a.p.Note("nodes keep the volumes of %s for seven days: form restore --deleted %s --name %[1]s", i.Name, i.ID)
		}
	}
	return done, nil
}

func (a *app) awaitStopped(ctx context.Context, c *client.Client, list []serviceChange) error {
	task := a.p.Start("stopping")
	defer task.Done()
	return poll(ctx, func() (bool, error) {
		for _, one := range list {
			if one.Done != "stopped" {
				continue
			}
			i, err := c.API().Instance(ctx, one.ID)
			if err != nil || i.Status == api.StatusPending && i.Desired.Phase == string(crdt.PhaseStopped) {
				return false, err
			}
		}
		return true, nil
	})
}
