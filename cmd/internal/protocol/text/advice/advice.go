// Package advice has the text of a hint or a note, with the commands of form in it as data. A front end can
// so give each command the right kit, or show it apart, without searching a sentence.
//
// Only a format can mark a command. An argument stays text, whatever it contains. FromSentence reads the texts of released formats.
package advice

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/internal/lists"
)

// Command has the words that follow "form", as they are typed in a shell.
type Command []string

// Is reports whether the command starts with the words of one of the paths, such as "key delegate".
func (c Command) Is(paths ...string) bool {
	return slices.ContainsFunc(paths, func(path string) bool {
		words := strings.Fields(path)
		return len(c) >= len(words) && slices.Equal(c[:len(words)], words)
	})
}

// Line returns the command line that uses a kit. "" means the usual one.
func (c Command) Line(kit string) string {
	start := "form "
	if kit != "" {
		start += phrase.CommandLine("--config", kit) + " "
	}
	return start + strings.Join(c, " ")
}

// Text is a sequence of prose and commands. The empty text is nil.
type Text []Part

// Part is a command, or else prose.
type Part struct {
	Prose   string
	Command Command
}

// Plain returns a text without commands.
func Plain(prose string) Text { return Text(nil).add(Part{Prose: prose}) }

// Textf formats like fmt.Sprintf. Braces in the format mark a command, as in "to see why: {form explain %s}".
// Within them, each argument is quoted for a shell, and a []string gives several words. Outside them, an
// argument that is a Text keeps its commands.
func Textf(format string, args ...any) (t Text) {
	if len(args) == 0 && !strings.Contains(format, commandStart) {
		return Plain(fmt.Sprintf(format, args...)) // this call also makes vet check the formats
	}
	f := formatter{args: args}
	for rest := format; rest != ""; {
		prose, marked, found := strings.Cut(rest, commandStart)
		f.expand(prose, func(s string) { t = t.add(Part{Prose: s}) }, func(verb string, arg any) {
			if inner, ok := arg.(Text); ok {
				t = t.add(inner...)
			} else {
				t = t.add(Part{Prose: fmt.Sprintf(verb, arg)})
			}
		})
		if !found {
			break
		}
		var words string
		words, rest, _ = strings.Cut(marked, "}")
		t = t.add(Part{Command: f.command(words)})
	}
	return t
}

const commandStart = "{form "

// add appends parts. It joins prose with the prose before it.
func (t Text) add(parts ...Part) Text {
	for _, p := range parts {
		if last := len(t) - 1; p.Command == nil && last >= 0 && t[last].Command == nil {
			t[last].Prose += p.Prose
		} else if p.Command != nil || p.Prose != "" {
			t = append(t, p)
		}
	}
	return t
}

// formatter hands out the arguments of a format that is read piece by piece.
type formatter struct {
	args []any
	next int
}

// expand passes on the literal pieces of a format, and its verbs with their arguments.
func (f *formatter) expand(format string, literal func(string), argument func(verb string, arg any)) {
	for {
		before, rest, _ := strings.Cut(format, "%")
		literal(before)
		end := strings.IndexFunc(rest, func(r rune) bool { return !strings.ContainsRune("+-# .[]0123456789", r) })
		if end < 0 {
			return
		}
		verb := rest[:end+1]
		format = rest[end+1:]
		if flags, indexed, found := strings.Cut(verb, "["); found {
			number, letter, _ := strings.Cut(indexed, "]")
			n, _ := strconv.Atoi(number) // vet checks it
			verb, f.next = flags+letter, n-1
		}
		if verb == "%" {
			literal("%")
		} else if f.next++; f.next < 1 || f.next > len(f.args) {
			literal("%!" + verb + "(MISSING)")
		} else {
			argument("%"+verb, f.args[f.next-1])
		}
	}
}

func (f *formatter) command(format string) (c Command) {
	for piece := range strings.FieldsSeq(format) {
		word := ""
		f.expand(piece, func(s string) { word += s }, func(verb string, arg any) {
			list, isList := arg.([]string)
			if !isList {
				word += quote(fmt.Sprintf(verb, arg))
			}
			for _, item := range list {
				c = append(c, quote(item))
			}
		})
		if word != "" {
			c = append(c, word)
		}
	}
	return c
}

// isSpecial reports whether a shell may interpret a character. The short name of a node may have an ellipsis.
func isSpecial(r rune) bool {
	return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("_@%+=:,./-…", r)
}

// quote leaves a word as it is if a shell would.
func quote(word string) string {
	if word != "" && !strings.ContainsFunc(word, isSpecial) {
		return word
	}
	return phrase.CommandLine(word)
}

// Join puts a separator between texts.
func Join(texts []Text, separator string) (joined Text) {
	for n, t := range texts {
		if n > 0 {
			joined = joined.add(Part{Prose: separator})
		}
		joined = joined.add(t...)
	}
	return joined
}

// hintStart separates the hints of a message.
const hintStart = "\nhint: "

// WithHints returns a message with each hint on a line of its own.
func WithHints(message string, hints ...Text) Text {
	return Join(append([]Text{Plain(message)}, hints...), hintStart)
}

// CutHints separates a message from the hints on its further lines.
func (t Text) CutHints() (message Text, hints []Text) {
	pieces := []Text{nil}
	for _, p := range t {
		for n, prose := range strings.Split(p.Prose, hintStart) {
			if n > 0 {
				pieces = append(pieces, nil)
			}
			pieces[len(pieces)-1] = pieces[len(pieces)-1].add(Part{prose, p.Command})
		}
	}
	return pieces[0], pieces[1:]
}

// KitChooser returns the kit that a command needs, or "" for the usual one.
type KitChooser func(Command) string

// Render returns the text, in which each command has its kit, and flags that it does not name itself. kitFor may be nil.
func (t Text) Render(kitFor KitChooser, flags ...string) string {
	var b strings.Builder
	for _, p := range t {
		if p.Command == nil {
			b.WriteString(p.Prose)
			continue
		}
		c, kit := p.Command, ""
		if kitFor != nil {
			kit = kitFor(c)
		}
		if len(flags) > 0 && !slices.Contains(c, flags[0]) {
			c = append(Command{phrase.CommandLine(flags...)}, c...)
		}
		b.WriteString(c.Line(kit))
	}
	return b.String()
}

// String returns the text for the usual kit.
func (t Text) String() string { return t.Render(nil) }

// Equal reports whether two texts read the same.
func (t Text) Equal(other Text) bool { return t.String() == other.String() }

// Names reports whether the text has a command with that path; see Command.Is.
func (t Text) Names(path string) bool {
	return slices.ContainsFunc(t, func(p Part) bool { return p.Command.Is(path) })
}

// RenderAll renders each text. The result is not nil.
func RenderAll(texts []Text, kitFor KitChooser) []string {
	return lists.OrEmpty(lists.Map(texts, func(t Text) string { return t.Render(kitFor) }))
}

// FinalCommand returns the command that ends the text after a colon, or nil.
func (t Text) FinalCommand() Command {
	if n := len(t); n >= 2 && strings.HasSuffix(t[n-2].Prose, ": ") {
		return t[n-1].Command
	}
	return nil
}

// Shown is a hint whose final command a page can offer for copying.
type Shown struct {
	Text    string `json:"text"`
	Command string `json:"command,omitempty"`
}

// Show separates the final command from the rest.
func (t Text) Show() Shown {
	if c := t.FinalCommand(); c != nil {
		return Shown{Text: strings.TrimSuffix(t[:len(t)-1].String(), ": "), Command: c.Line("")}
	}
	return Shown{Text: t.String()}
}

// ShowAll is Show for each text. The result is not nil.
func ShowAll(texts []Text) []Shown {
	return lists.OrEmpty(lists.Map(texts, Text.Show))
}
