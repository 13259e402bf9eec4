// Package cli writes form's output. It has one printer for results, messages and errors.
//
// Rules:
//   - stdout carries only the result, and stderr all messages.
//   - Progress is drawn only on a terminal.
//   - --json changes the format of a result, never its content.
//   - An error tells the user what to do next.
package cli

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"text/tabwriter"
	"unicode"

	"golang.org/x/term"

	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/internal/lists"
)

// Printer writes results and messages. It is safe for concurrent use.
type Printer struct {
	JSON  bool // print results as JSON
	Quiet bool // print no messages except warnings and errors
	// KitFor, if set, chooses the kit of each command in notes, warnings and hints.
	KitFor advice.KitChooser
	Flags  []string // for each of those commands

	mu   sync.Mutex
	out  io.Writer
	err  io.Writer
	tty  bool // err is a terminal
	task *Task

	steps sync.Map // the *Task of each running progress.Step
}

// NewPrinter returns a Printer that writes results to out and messages to err.
func NewPrinter(out, err io.Writer) *Printer {
	return &Printer{out: out, err: err, tty: IsTerminal(err)}
}

// IsTerminal reports whether v is an *os.File for a terminal.
func IsTerminal(v any) bool {
	f, ok := v.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// PrintResult prints a result: v with --json, otherwise the output of text. Lists in v must not be nil.
func (p *Printer) PrintResult(v any, text func(w io.Writer)) error {
	var b strings.Builder
	if !p.JSON {
		text(&b)
		return p.writeResult(withoutControls(b.String()))
	}
	enc := json.NewEncoder(&b)
	enc.SetIndent("", "  ")
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return fmt.Errorf("encode the answer: %w", err)
	}
	return p.writeResult(b.String())
}

// PrintLine is PrintResult for a result whose text is one line.
func (p *Printer) PrintLine(v, line any) error {
	return p.PrintResult(v, func(w io.Writer) { fmt.Fprintln(w, line) })
}

// withoutControls replaces the characters that control a terminal. Strangers' nodes choose many of the
// texts that form shows, such as regions and reasons.
func withoutControls(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) && r != '\n' && r != '\t' {
			return unicode.ReplacementChar
		}
		return r
	}, text)
}

// Event prints one item of a streamed result on one line: v with --json, and otherwise text.
func (p *Printer) Event(v any, text string) error {
	if !p.JSON {
		return p.writeResult(text + "\n")
	}
	b, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode the answer: %w", err)
	}
	return p.writeResult(string(b) + "\n")
}

func (p *Printer) writeResult(s string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.clearProgress()
	if _, err := io.WriteString(p.out, s); err != nil {
		return fmt.Errorf("write the answer: %w", err)
	}
	return nil
}

// Note prints a progress message, unless Quiet is set. The format marks commands as for advice.Textf.
func (p *Printer) Note(format string, args ...any) {
	if !p.Quiet {
		p.Raw(advice.Textf(format, args...).Render(p.KitFor, p.Flags...))
	}
}

// Warn prints a warning, even if Quiet is set.
func (p *Printer) Warn(format string, args ...any) {
	p.Raw("warning: " + advice.Textf(format, args...).Render(p.KitFor, p.Flags...))
}

// Fail prints an error and its hints.
func (p *Printer) Fail(text string, hints []advice.Text) {
	p.Raw(advice.WithHints("error: "+text, hints...).Render(p.KitFor, p.Flags...))
}

// Raw prints a preformatted message, such as FILE:LINE:COL: message.
func (p *Printer) Raw(s string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.clearProgress()
	// A failure to write to stderr cannot be reported.
	_, _ = fmt.Fprintln(p.err, withoutControls(s))
}

// MessageWriter returns a writer for streamed messages, such as build output.
func (p *Printer) MessageWriter() io.Writer { return messageWriter{p} }

type messageWriter struct{ p *Printer }

func (t messageWriter) Write(b []byte) (int, error) {
	t.p.mu.Lock()
	defer t.p.mu.Unlock()
	t.p.clearProgress()
	if t.p.Quiet {
		return len(b), nil
	}
	return t.p.err.Write(b)
}

// HasTerminal reports whether messages go to a terminal.
func (p *Printer) HasTerminal() bool { return p.tty }

// Table writes rows under a header in aligned columns.
func Table(w io.Writer, header []string, rows [][]string) {
	t := tabwriter.NewWriter(w, 0, 4, 2, ' ', 0)
	fmt.Fprintln(t, strings.Join(header, "\t"))
	for _, r := range rows {
		for i, c := range r {
			if c == "" {
				r[i] = "-"
			}
		}
		fmt.Fprintln(t, strings.Join(r, "\t"))
	}
	// Callers pass a memory buffer, which cannot fail.
	_ = t.Flush()
}

// TableOf writes a Table with one row for each item.
func TableOf[T any](w io.Writer, list []T, header []string, row func(T) []string) {
	Table(w, header, lists.Map(list, row))
}

// Pairs writes "name: value" lines with aligned values. It omits empty values.
func Pairs(w io.Writer, pairs ...[2]string) {
	width := 0
	for _, p := range pairs {
		if p[1] != "" {
			width = max(width, len(p[0]))
		}
	}
	for _, p := range pairs {
		if p[1] != "" {
			fmt.Fprintf(w, "%-*s  %s\n", width+1, p[0]+":", p[1])
		}
	}
}
