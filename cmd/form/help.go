package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// everydayCommands open form --help, in this order.
var everydayCommands = strings.Fields("ship up ls status logs exec ssh stop start restart rollback rm")

// rootHelp lists the everyday commands, and then the others by group.
func rootHelp(root *cobra.Command) string {
	var b strings.Builder
	list := func(c *cobra.Command) { fmt.Fprintf(&b, "  %-11s %s\n", c.Name(), c.Short) }
	b.WriteString("Usage: form [command]\n\nEveryday commands:\n")
	for _, name := range everydayCommands {
		list(commandAt(root, []string{name}))
	}
	fmt.Fprintf(&b, "\nFirst steps:\n%s\n", root.Example)
	for _, g := range root.Groups() {
		fmt.Fprintf(&b, "\n%s\n", g.Title)
		for _, c := range root.Commands() {
			if c.GroupID == g.ID && !slices.Contains(everydayCommands, c.Name()) {
				list(c)
			}
		}
	}
	fmt.Fprintf(&b, "\nFlags:\n%s\n%s\n\nUse \"form [command] --help\" for more information about a command.\n", root.LocalFlags().FlagUsages(), root.Long)
	return b.String()
}

// shipFlagGroups divides the flags of ship and update.
var shipFlagGroups = []struct{ title, flags string }{
	{"Everyday flags", "name replicas memory cpus env public domain volume no-wait help"},
	{"Command and access", "command entrypoint expose ssh-key"},
	{"Secrets", "secret secret-env env-file site-password seal-variables"},
	{"Build", "file target build-arg build-secret no-cache pull platform verbose"},
	{"Data", "disk ephemeral keep-disk new-disk drop-commits recreate replicate separate-data"},
	{"Placement", "on leave-now region label voters sleep"},
	{"Fence", "egress isolated lifetime network private"},
	{"Rollout", "wait ready-within no-rollback reset hold"},
	{"Confidential instances", "confidential chip min-firmware plain-peer allow-simulated"},
}

// printShipUsage is cobra's usage with the flags in shipFlagGroups.
func printShipUsage(c *cobra.Command) error {
	text := "Usage:\n  " + c.UseLine() + "\n\nExamples:\n" + c.Example + "\n"
	for _, g := range shipFlagGroups {
		var set pflag.FlagSet // keeps the order
		for name := range strings.FieldsSeq(g.flags) {
			if f := c.Flags().Lookup(name); f != nil {
				set.AddFlag(f)
			}
		}
		if set.HasFlags() {
			text += "\n" + g.title + ":\n" + set.FlagUsages()
		}
	}
	_, err := fmt.Fprint(c.OutOrStderr(), text, "\nGlobal Flags:\n", c.InheritedFlags().FlagUsages())
	return err
}
