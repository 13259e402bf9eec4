package main

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
)

// folderCommands take a missing INSTANCE from the Formfile in the current folder, as form ship does. The value tells
// whether the command changes the app.
var folderCommands = map[string]bool{
	"explain": false, "inspect": false, "logs": false, "releases": false, "shell": false, "ssh": false, "urls": false,
	"domain add": true, "env set": true, "restart": true, "rollback": true, "scale": true, "secret set": true, "start": true, "stop": true,
}

// defaultToFolderApp applies only at a terminal, because an empty variable can drop an argument in a script. A command
// that changes the app asks first, since a script can have a terminal too.
func (a *app) defaultToFolderApp(c *cobra.Command, changes bool) {
	check, run, name := c.Args, c.RunE, ""
	c.Args = func(cmd *cobra.Command, args []string) error {
		err := check(cmd, args)
		if err == nil || !a.isInteractive() {
			return err
		}
		if name = packer.NameInFolder("."); name == "" || slices.Contains(args, name) || check(cmd, slices.Concat([]string{name}, args)) != nil {
			return err
		}
		return nil
	}
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if name == "" {
			return run(cmd, args)
		}
		if !changes {
			a.p.Note("the Formfile here names %s", name)
		} else if ok, err := a.confirm(cmd.Context(), "Apply "+cmd.CommandPath()+" to "+name+", which the Formfile here names?", "Apply", "Cancel", false); !ok {
			return err
		}
		return run(cmd, slices.Concat([]string{name}, args))
	}
}

func addFolderDefaults(a *app, root *cobra.Command) {
	for path, changes := range folderCommands {
		a.defaultToFolderApp(commandAt(root, strings.Fields(path)), changes)
	}
}

// noteFolderApp adds the status of the folder's app to that of the swarm, at a terminal.
func (a *app) noteFolderApp(ctx context.Context) error {
	name := packer.NameInFolder(".")
	if name == "" || !a.isInteractive() {
		return nil
	}
	return a.withSwarm(ctx, func(c *client.Client) error {
		if i, err := c.FindNamed(ctx, name); err != nil { // it may not be shipped yet
			a.p.Note("the Formfile here names %s: %v", name, err)
		} else {
			a.p.Note("%s: %s, %s ready", name, i.Status, appinfo.ReadinessText(i))
		}
		return nil
	})
}
