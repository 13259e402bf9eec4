package phrase

import (
	"regexp"
	"slices"
	"strings"
)

var formCommand = regexp.MustCompile(`(^|[\s(])form ([a-z]+)( vouch| delegate| history| device add)?\b`)

// WithKits gives each command of form in a text the kit that kitFor returns, unless that is "". commands are
// the words that may follow "form". The only subcommands that kitFor learns of are vouch, delegate, history and device add.
func WithKits(text string, commands []string, kitFor func(command, subcommand string) string) string {
	return formCommand.ReplaceAllStringFunc(text, func(found string) string {
		m := formCommand.FindStringSubmatch(found)
		if !slices.Contains(commands, m[2]) {
			return found
		}
		return m[1] + FormWith(kitFor(m[2], strings.TrimSpace(m[3]))) + " " + m[2] + m[3]
	})
}

// FormWith returns the start of a command line of form that uses a kit. "" means the usual one.
func FormWith(kit string) string {
	if kit == "" {
		return "form"
	}
	return CommandLine("form", "--config", kit)
}
