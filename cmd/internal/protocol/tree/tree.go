// Package tree makes a cobra command tree refuse unknown commands.
//
// Guarantees: an unknown command, and a group called without a subcommand, return a Problem with
// api.ExitUsage and a hint. This includes the help and completion commands that cobra adds.
package tree

import (
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/spell"
)

// Group makes c a command that only contains subcommands.
func Group(c *cobra.Command) *cobra.Command {
	c.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return api.Problemf(api.ExitUsage, "%s needs a subcommand: %s", cmd.CommandPath(), strings.Join(visibleSubcommands(cmd), ", ")).
				WithHint(cmd.CommandPath() + " --help")
		}
		return UnknownCommandError(cmd, args[0], args[1:]...)
	}
	c.RunE = func(*cobra.Command, []string) error { return nil }
	return c
}

// AddBuiltinCommands adds the help, completion and man commands to a whole tree.
func AddBuiltinCommands(root *cobra.Command) {
	root.AddCommand(newMan(root))
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()
	for _, c := range root.Commands() {
		switch c.Name() {
		case "completion":
			Group(c)
		case "help":
			c.Args = func(_ *cobra.Command, args []string) error { return checkCommandPath(root, args) }
		}
	}
}

// checkCommandPath returns an error unless args are the path of a command.
func checkCommandPath(at *cobra.Command, args []string) error {
	for _, word := range args {
		next := findChild(at, word)
		if next == nil {
			return UnknownCommandError(at, word)
		}
		at = next
	}
	return nil
}

func findChild(cmd *cobra.Command, word string) *cobra.Command {
	child, _ := lists.Find(cmd.Commands(), func(c *cobra.Command) bool { return c.Name() == word || c.HasAlias(word) })
	return child
}

// hintAnnotation, followed by a word, names the annotation with the hint for that word.
const hintAnnotation = "hint for "

// Suggest sets the hint for words that are not subcommands of cmd.
func Suggest(cmd *cobra.Command, words []string, hint string) {
	if cmd.Annotations == nil {
		cmd.Annotations = map[string]string{}
	}
	for _, word := range words {
		cmd.Annotations[hintAnnotation+word] = hint
	}
}

// UnknownCommandError returns the error for a word that is not a subcommand of cmd. A suggested command keeps
// the arguments after the word: without them, it could act on something else.
func UnknownCommandError(cmd *cobra.Command, word string, args ...string) error {
	hint, rest := cmd.CommandPath()+" --help", strings.TrimRight(" "+phrase.CommandLine(args...), " ")
	if suggested := cmd.Annotations[hintAnnotation+word]; suggested != "" {
		hint = suggested
	} else if deeper := findDescendants(cmd, word); len(deeper) > 0 {
		hint = "did you mean: " + strings.Join(deeper, rest+", ") + rest
	} else if near := spell.Nearest(word, visibleSubcommands(cmd)); near != "" {
		hint = "did you mean: " + cmd.CommandPath() + " " + near + rest
	}
	return api.Problemf(api.ExitUsage, "unknown command %q for %q", word, cmd.CommandPath()).WithHint(hint)
}

// findDescendants returns the paths of the visible commands of a name.
func findDescendants(cmd *cobra.Command, name string) (paths []string) {
	for _, c := range cmd.Commands() {
		switch {
		case c.Hidden:
		case c.Name() == name:
			paths = append(paths, c.CommandPath())
		default:
			paths = append(paths, findDescendants(c, name)...)
		}
	}
	return paths
}

func visibleSubcommands(cmd *cobra.Command) []string {
	var out []string
	for _, c := range cmd.Commands() {
		if !c.Hidden {
			out = append(out, c.Name())
		}
	}
	return out
}

// newMan returns the command that writes a manual page for each command. Package builds run it.
func newMan(root *cobra.Command) *cobra.Command {
	return &cobra.Command{
		Use: "man DIR", Short: "write the manual pages into a folder", Hidden: true,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) != 1 {
				return api.Problemf(api.ExitUsage, "%s needs one folder; %d arguments given", cmd.CommandPath(), len(args))
			}
			return nil
		},
		RunE: func(_ *cobra.Command, args []string) error {
			// A fixed date keeps package builds reproducible.
			date := time.Date(2025, 1, 1, 0, 0, 0, 0, time.UTC)
			root.DisableAutoGenTag = true
			return doc.GenManTree(root, &doc.GenManHeader{Section: "1", Source: "Formation", Manual: "Formation", Date: &date}, args[0])
		},
	}
}
