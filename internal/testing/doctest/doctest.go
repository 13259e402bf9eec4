// Package doctest extracts the commands from the repository's Markdown pages, so that tests can
// check and run them. It reads sh blocks, console blocks and inline code.
//
// It understands only the shell syntax that the pages use: quotes, comments, pipes, lists,
// redirections, continued lines and here-documents.
package doctest

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Kind tells where on a page a command stands.
type Kind int

const (
	Block     Kind = iota // in an sh or console block
	Inline                // between backticks; it may lack arguments and have placeholders
	Directive             // in a comment <!-- test: … -->; only the test that runs the page knows it
)

// Command is one shell command of a page.
type Command struct {
	Page   string // the path from the repository's root
	Line   int
	Kind   Kind
	Text   string   // without the comment at its end
	Hosts  []string // from the block's line "# on alpha and beta"
	Prints string   // from "# prints: …", or the first line of output in a console block
}

func (c Command) String() string { return fmt.Sprintf("%s:%d: %s", c.Page, c.Line, c.Text) }

var (
	inlineCode = regexp.MustCompile("`([^`]+)`")
	directive  = regexp.MustCompile(`^<!-- test: (.*) -->$`)
	comment    = regexp.MustCompile(`^((?:'[^']*'|"[^"]*"|[^'"])*?)(?:(?:^|\s+)# (.*))?$`)
	hereDoc    = regexp.MustCompile(`<<'?(\w+)`)
	word       = regexp.MustCompile(`\d?[<>]+&?\s*[^\s|&;]+|(?:'[^']*'|"[^"]*"|[^\s'"|&;()])+|[|&;()]`)
	notAnArg   = regexp.MustCompile(`^\d?[<>]`)
	wrappers   = regexp.MustCompile(`^(?:(?:sudo|\w+=\S*|docker exec \S+) )*$`)
)

// Read returns the commands of all pages of the repository at root, except the generated reference.
func Read(t testing.TB, root string) (commands []Command) {
	t.Helper()
	repo := os.DirFS(root)
	pages := []string{"README.md", "SECURITY.md", "CONTRIBUTING.md", "CHANGELOG.md"}
	err := fs.WalkDir(repo, "docs", func(path string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(path, ".md") && path != "docs/commands.md" {
			pages = append(pages, path)
		}
		return err
	})
	for _, page := range pages {
		text, readErr := fs.ReadFile(repo, page)
		commands, err = append(commands, Parse(page, string(text))...), errors.Join(err, readErr)
	}
	if err != nil {
		t.Fatal(err)
	}
	return commands
}

// Parse returns the commands of one page, in order.
func Parse(page, text string) (commands []Command) {
	var hosts []string
	language, inBlock := "", false
	lines := strings.Split(text, "\n")
	for i := 0; i < len(lines); i++ {
		line := strings.TrimSpace(lines[i])
		c := Command{Page: page, Line: i + 1, Hosts: hosts}
		switch {
		case strings.HasPrefix(line, "```"):
			language, inBlock, hosts = line[3:], !inBlock, nil
		case !inBlock:
			if m := directive.FindStringSubmatch(line); m != nil {
				c.Kind, c.Text = Directive, m[1]
				commands = append(commands, c)
			}
			for _, m := range inlineCode.FindAllStringSubmatch(line, -1) {
				c.Kind, c.Text = Inline, strings.ReplaceAll(m[1], `\|`, "|")
				commands = append(commands, c)
			}
		case strings.HasPrefix(line, "# on "):
			hosts = strings.Split(line[len("# on "):], " and ")
		case slices.Contains([]string{"sh", "bash", "shell"}, language), language == "console" && strings.HasPrefix(line, "$ "):
			for ; strings.HasSuffix(line, `\`) && i+1 < len(lines); i++ {
				line = strings.TrimSuffix(line, `\`) + strings.TrimSpace(lines[i+1])
			}
			text, remark := cutComment(strings.TrimPrefix(line, "$ "))
			if m := hereDoc.FindStringSubmatch(text); m != nil {
				for ; lines[i] != m[1] && i+1 < len(lines); i++ {
					text += "\n" + lines[i+1]
				}
			}
			if prints, ok := strings.CutPrefix(remark, "prints: "); ok {
				c.Prints = prints
			} else if next := lines[min(i+1, len(lines)-1)]; language == "console" && next != "```" && !strings.HasPrefix(next, "$ ") {
				c.Prints, _ = cutComment(next)
			}
			c.Text = text
			if text != "" {
				commands = append(commands, c)
			}
		}
	}
	return commands
}

func cutComment(line string) (text, remark string) {
	if m := comment.FindStringSubmatch(line); m != nil {
		return m[1], m[2]
	}
	return line, "" // a quote is not closed
}

// Calls returns the arguments of each call of program in the command.
func (c Command) Calls(program string) (calls [][]string) {
	line, _, _ := strings.Cut(c.Text, "\n")
	var words []string
	for _, w := range append(word.FindAllString(line, -1), ";") {
		if !strings.Contains("|&;()", w) {
			if !notAnArg.MatchString(w) {
				words = append(words, strings.Trim(w, `'"`))
			}
			continue
		}
		at := slices.IndexFunc(words, func(w string) bool { return strings.TrimPrefix(w, "bin/") == program })
		if at >= 0 && wrappers.MatchString(strings.Join(append(words[:at:at], ""), " ")) {
			calls = append(calls, words[at+1:])
		}
		words = nil
	}
	return calls
}

// Resolve returns an error if root lacks the verb or a flag of args. In a block, the values of the
// flags and the number of arguments must be valid too. Resolve runs nothing, but sets root's flags.
func Resolve(root *cobra.Command, args []string, kind Kind) error {
	cmd, args, err := root.Find(args)
	if err != nil {
		return err
	}
	cmd.InitDefaultHelpFlag()
	if kind == Block {
		err = cmd.ParseFlags(args)
	} else {
		err = cmd.Flags().ParseAll(args, func(*pflag.Flag, string) error { return nil })
		if errors.As(err, new(*pflag.ValueRequiredError)) {
			err = nil // a sentence may name a flag without its value
		}
	}
	// Below a group, a remaining word is usually an unknown verb.
	if args = cmd.Flags().Args(); err == nil && (kind == Block && !cmd.Flags().Changed("help") || cmd.HasSubCommands() && len(args) > 0) {
		return cmd.ValidateArgs(args)
	}
	return err
}

// ResolveAll resolves every call of a program in the pages of the repository at root.
func ResolveAll(t testing.TB, root string, newTree func() *cobra.Command) {
	t.Helper()
	program, count := newTree().Name(), 0
	for _, c := range Read(t, root) {
		for _, args := range c.Calls(program) {
			if err := Resolve(newTree(), args, c.Kind); err != nil {
				t.Errorf("%s: %v", c, err)
			}
			count += min(len(args), 1) // the bare name is no command
		}
	}
	t.Logf("resolved %d commands of %s", count, program)
	if count == 0 {
		t.Error("the pages have no commands")
	}
}
