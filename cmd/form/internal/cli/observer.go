package cli

import (
	"io"

	"github.com/formthefog/formation/internal/text/progress"
)

// Observe shows an event of a call. It is a progress.Observer.
func (p *Printer) Observe(e progress.Event) {
	stored, _ := p.steps.Load(e.Step)
	task, _ := stored.(*Task)
	switch e.Type {
	case progress.TypeNote:
		p.Note("%s", e.Message())
	case progress.TypeWarning:
		p.Warn("%s", e.Message())
	case progress.TypeDiagnostic:
		p.Raw(e.Text)
	case progress.TypeOutput:
		_, _ = io.WriteString(p.MessageWriter(), e.Text) // a failure to write to stderr cannot be reported
	case progress.TypeStart:
		p.steps.Store(e.Step, p.Start(e.Text))
	case progress.TypeTitle:
		task.Title(e.Text)
	case progress.TypeState:
		if task.Title(e.Text); !p.tty {
			p.Note("%s", e.Text)
		}
	case progress.TypeBytes:
		task.Progress(e.Done, e.Total)
	case progress.TypeEnd:
		p.steps.Delete(e.Step)
		task.Done()
	}
}
