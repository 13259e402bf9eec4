// Package progress tells a front end how a call goes. The caller puts an Observer into the call's
// context, so concurrent calls never mix their events. Without an Observer, events are dropped.
package progress

import (
	"context"
	"io"
	"sync/atomic"

	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
)

// Type says how to show an event.
type Type string

// The types of events.
const (
	TypeNote       Type = "note"
	TypeWarning    Type = "warning"    // to be shown even if the user asked for silence
	TypeDiagnostic Type = "diagnostic" // a warning that is formatted already, such as FILE:LINE: text
	TypeOutput     Type = "output"     // a piece of a program's output, with its line ends
	TypeStart      Type = "start"      // a step began
	TypeTitle      Type = "title"      // a step has a new text
	TypeState      Type = "state"      // like TypeTitle, and worth a line in a log
	TypeBytes      Type = "bytes"      // a step has a new Done or Total
	TypeEnd        Type = "end"        // a step ended, with or without success
)

// Kind says what an event is about. Programs decide by the kind, because texts may change. Each
// package declares the kinds that it emits.
type Kind string

// Event is one piece of news about a call.
type Event struct {
	Type        Type
	Kind        Kind
	Text        string
	Advice      advice.Text // of a message: Text, with its commands as data
	Step        uint64      // the same in all events of a step, and unique in the process; otherwise 0
	Done, Total int64       // bytes; a Total of 0 means unknown
}

// Message returns the event's text, with the commands that it has as data.
func (e Event) Message() advice.Text {
	if e.Advice != nil {
		return e.Advice
	}
	return advice.Plain(e.Text)
}

// Observer receives events. It must return quickly, and be safe for concurrent use.
type Observer func(Event)

type observerKey struct{}

// WithObserver returns a context whose events go to o, and no longer to an earlier observer.
func WithObserver(ctx context.Context, o Observer) context.Context {
	return context.WithValue(ctx, observerKey{}, o)
}

// Emit sends e to the context's observer.
func Emit(ctx context.Context, e Event) {
	if o, _ := ctx.Value(observerKey{}).(Observer); o != nil {
		o(e)
	}
}

// Note emits a note. The format marks commands as for advice.Textf.
func Note(ctx context.Context, kind Kind, format string, args ...any) {
	emitAdvice(ctx, TypeNote, kind, advice.Textf(format, args...))
}

// Warn emits a warning, which it formats like Note.
func Warn(ctx context.Context, kind Kind, format string, args ...any) {
	emitAdvice(ctx, TypeWarning, kind, advice.Textf(format, args...))
}

func emitAdvice(ctx context.Context, t Type, kind Kind, text advice.Text) {
	Emit(ctx, Event{Type: t, Kind: kind, Text: text.String(), Advice: text})
}

// Output returns a writer that emits what is written to it.
func Output(ctx context.Context, kind Kind) io.Writer { return output{ctx, kind} }

type output struct {
	ctx  context.Context
	kind Kind
}

func (o output) Write(b []byte) (int, error) {
	Emit(o.ctx, Event{Type: TypeOutput, Kind: o.kind, Text: string(b)})
	return len(b), nil
}

// Step is a piece of work that takes time.
type Step struct {
	ctx   context.Context
	kind  Kind
	id    uint64
	ended atomic.Bool
}

var lastStep atomic.Uint64

// Start begins a step. The caller must call Done.
func Start(ctx context.Context, kind Kind, title string) *Step {
	s := &Step{ctx: ctx, kind: kind, id: lastStep.Add(1)}
	s.emit(Event{Type: TypeStart, Text: title})
	return s
}

func (s *Step) emit(e Event) {
	e.Kind, e.Step = s.kind, s.id
	Emit(s.ctx, e)
}

// Title changes the step's text.
func (s *Step) Title(title string) { s.emit(Event{Type: TypeTitle, Text: title}) }

// State changes the step's text to one that is worth a line in a log.
func (s *Step) State(text string) { s.emit(Event{Type: TypeState, Text: text}) }

// Progress sets the finished and the total number of bytes.
func (s *Step) Progress(done, total int64) { s.emit(Event{Type: TypeBytes, Done: done, Total: total}) }

// Done ends the step. It may be called again.
func (s *Step) Done() {
	if !s.ended.Swap(true) {
		s.emit(Event{Type: TypeEnd})
	}
}
