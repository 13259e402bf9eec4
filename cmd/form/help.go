package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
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
