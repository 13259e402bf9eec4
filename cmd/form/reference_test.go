package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/internal/testing/golden"
)

// commandReference renders the command tree as Markdown.
type commandReference struct {
	strings.Builder
	firstUse map[string]string // by a flag's line: the first command that has the flag
}

// markdownText puts each paragraph of a help text on one line, and escapes markup.
func markdownText(help string) string {
	paragraphs := strings.Split(strings.NewReplacer("<", `\<`, "*", `\*`, "$", `\$`).Replace(help), "\n\n")
	for i, p := range paragraphs {
		paragraphs[i] = strings.Join(strings.Fields(p), " ")
	}
	return strings.Join(paragraphs, "\n\n")
}

func flagLine(f *pflag.Flag) string {
	value, usage := pflag.UnquoteUsage(f)
	name := "--" + f.Name
	if f.Shorthand != "" {
		name = "-" + f.Shorthand + ", " + name
	}
	if f.NoOptDefVal == "" {
		name += " " + strings.ToUpper(strings.TrimSuffix(value, "Array"))
	}
	if !slices.Contains([]string{"", "0", "0s", "false", "[]"}, f.DefValue) {
		usage += " (default " + f.DefValue + ")"
	}
	return fmt.Sprintf("- `%s`: %s\n", name, markdownText(usage))
}

// writeFlags lists a command's own flags. If it shares more than two with one earlier command, it
// refers to that command for them.
func (r *commandReference) writeFlags(c *cobra.Command) {
	formd := pflag.NewFlagSet("", pflag.ContinueOnError)
	if c.CommandPath() == "form kit operator config" {
		config.BindFlags(formd, &config.Config{})
		r.WriteString("- every configuration flag of `formd run`; see [formd.toml](formd.toml)\n")
	}
	var flags []*pflag.Flag
	shared := map[string][]string{}
	c.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden && f.Name != "help" && formd.Lookup(f.Name) == nil {
			first := cmp.Or(r.firstUse[flagLine(f)], c.CommandPath())
			r.firstUse[flagLine(f)] = first
			flags, shared[first] = append(flags, f), append(shared[first], "`--"+f.Name+"`")
		}
	})
	for _, f := range flags {
		switch first := r.firstUse[flagLine(f)]; {
		case first == c.CommandPath() || len(shared[first]) <= 2:
			r.WriteString(flagLine(f))
		case shared[first][0] == "`--"+f.Name+"`":
			fmt.Fprintf(r, "- %s: as for `%s`\n", strings.Join(shared[first], ", "), first)
		}
	}
}

func (r *commandReference) writeCommand(c *cobra.Command) {
	if c.Hidden || slices.ContainsFunc(twins, func(t twin) bool { return "form "+t.path == c.CommandPath() }) {
		return
	}
	if !c.HasSubCommands() || c.Long != "" { // a group without a description adds nothing
		fmt.Fprintf(r, "\n### `%s %s`: %s\n", c.Parent().CommandPath(), c.Use, markdownText(c.Short))
		if c.Long != "" {
			fmt.Fprintln(r, markdownText(c.Long))
		}
		r.writeFlags(c)
		if c.Example != "" {
			examples := strings.Fields(strings.ReplaceAll(c.Example, "\n  ", "`, `"))
			fmt.Fprintf(r, "- Examples: `%s`\n", strings.Join(examples, " "))
		}
	}
	for _, sub := range c.Commands() {
		r.writeCommand(sub)
	}
}

func (r *commandReference) writeSpellings() {
	r.WriteString("\n## Other spellings\n\nEvery command and flag of an earlier release keeps working. " +
		"Except below `form jobs`, `list` also means `ls`, and `remove` and `delete` mean `rm`.\n\n| spelling | described under |\n|---|---|\n")
	for _, t := range twins {
		fmt.Fprintf(r, "| `form %s` | `form %s` |\n", t.path, t.shown)
	}
	for _, f := range [][3]string{{"ship", "to", "peer"}, {"pack build", "secret", "build-secret"}, {"node vouch", "domain", "failure-domain"}, {"rm", "force", "yes"}} {
		fmt.Fprintf(r, "| `form %s --%s` | `--%s` |\n", f[0], f[1], f[2])
	}
	for _, path := range slices.Sorted(maps.Keys(aliases)) {
		parent := "form " + path[:strings.LastIndex(path, " ")+1]
		fmt.Fprintf(r, "| `%s%s` | `form %s` |\n", parent, strings.Join(aliases[path], "`, `"+parent), path)
	}
}

func TestCommandReferenceIsCurrent(t *testing.T) {
	root := newRootCommand(&app{})
	r := &commandReference{firstUse: map[string]string{}}
	fmt.Fprintf(r, "# Command reference\n\n<!-- written by REWRITE=1 go test ./cmd/form -run %s -->\n\n", t.Name())
	fmt.Fprintf(r, "%s\n\nThese flags apply to every command:\n\n", markdownText(root.Long))
	root.PersistentFlags().VisitAll(func(f *pflag.Flag) { r.WriteString(flagLine(f)) })
	for _, group := range root.Groups() {
		fmt.Fprintf(r, "\n## %s\n", strings.TrimSuffix(group.Title, ":"))
		for _, c := range root.Commands() {
			if c.GroupID == group.ID {
				r.writeCommand(c)
			}
		}
	}
	r.writeSpellings()
	golden.Check(t, "../../docs/commands.md", r.String())
}
