package cli

import (
	"io"
	"sync"
	"time"

	"github.com/schollz/progressbar/v3"

	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

// drawDelay is how long a task runs before its spinner or bar appears.
const drawDelay = time.Second

// Task is one running piece of work, shown as a spinner, or as a bar once its
// size is known. Nothing is drawn unless stderr is a terminal and the work
// takes longer than a second. A nil *Task does nothing.
type Task struct {
	p     *Printer
	timer *time.Timer

	mu    sync.Mutex
	title string
	done  int64
	total int64 // bytes; 0: unknown
	bar   *progressbar.ProgressBar
	ended bool
}

// Start begins a task and ends the previous one. The caller must call Done.
func (p *Printer) Start(title string) *Task {
	if !p.tty || p.Quiet {
		return nil
	}
	t := &Task{p: p, title: title}
	p.mu.Lock()
	old := p.task
	p.task = t
	p.mu.Unlock()
	old.Done()
	t.timer = time.AfterFunc(drawDelay, t.createBar)
	return t
}

func (t *Task) createBar() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended {
		return
	}
	size := int64(-1)
	if t.total > 0 {
		size = t.total
	}
	t.bar = progressbar.NewOptions64(size,
		progressbar.OptionSetWriter(t.p.err),
		progressbar.OptionSetDescription(t.title),
		progressbar.OptionShowBytes(t.total > 0),
		progressbar.OptionUseIECUnits(true),
		progressbar.OptionSetWidth(28),
		progressbar.OptionThrottle(100*time.Millisecond),
		progressbar.OptionSpinnerType(14),
		progressbar.OptionSetElapsedTime(true),
		progressbar.OptionClearOnFinish(),
	)
	t.updateBar()
}

// updateBar needs t.mu. It ignores drawing errors, which mean that the terminal is gone.
func (t *Task) updateBar() {
	if t.bar != nil && t.total > 0 {
		_ = t.bar.Set64(min(t.done, t.total-1))
	}
}

// removeBar needs t.mu. After Exit instead of Finish, the library would go on drawing a spinner.
func (t *Task) removeBar() {
	_ = t.bar.Finish()
	_ = t.bar.Clear()
	t.bar = nil
}

// Title changes the task's title.
func (t *Task) Title(title string) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.title = title
	if t.bar != nil {
		t.bar.Describe(title)
	}
}

// Progress sets the finished and the total number of bytes. A total of 0 means unknown.
func (t *Task) Progress(done, total int64) {
	if t == nil {
		return
	}
	t.mu.Lock()
	resized := total != t.total
	t.done, t.total = done, total
	drawn := t.bar != nil
	if drawn && resized {
		t.removeBar()
	}
	t.updateBar()
	t.mu.Unlock()
	if drawn && resized {
		t.createBar()
	}
}

// Done ends the task and clears its line. It may be called again.
func (t *Task) Done() {
	if t == nil {
		return
	}
	t.timer.Stop()
	t.mu.Lock()
	t.ended = true
	if t.bar != nil {
		t.removeBar()
	}
	t.mu.Unlock()
	t.p.mu.Lock()
	if t.p.task == t {
		t.p.task = nil
	}
	t.p.mu.Unlock()
}

// clearProgress erases the bar before other output; the bar redraws itself. It needs p.mu.
func (p *Printer) clearProgress() {
	if p.task == nil {
		return
	}
	p.task.mu.Lock()
	defer p.task.mu.Unlock()
	if p.task.bar != nil {
		_ = p.task.bar.Clear()
	}
}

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
		p.Raw(e.Message().Render(p.KitFor, p.Flags...))
	case progress.TypeOutput:
		_, _ = io.WriteString(p.MessageWriter(), e.Text) // a failure to write to stderr cannot be reported
	case progress.TypeStart:
		p.steps.Store(e.Step, p.Start(e.Text))
	case progress.TypeTitle:
		task.Title(e.Text)
	case progress.TypeState:
		task.Title(e.Text)
		if !p.tty {
			p.Note("%s", e.Text)
		}
	case progress.TypeBytes:
		task.Progress(e.Done, e.Total)
	case progress.TypeEnd:
		p.steps.Delete(e.Step)
		task.Done()
	}
}
