package build

import (
	"bytes"
	"fmt"
	"github.com/docker/go-units"
	"io"
	"strings"
	"time"
)

// TextReporter writes each step's header, such as "[2/5] INSTALL python3", its output and its
// outcome. It ignores write errors, because a closed terminal must not fail a build.
func TextReporter(w io.Writer) Reporter { return &textReporter{w: w} }

type textReporter struct {
	w       io.Writer
	midLine bool
}

func (r *textReporter) StepStarted(s StepInfo) { r.printLine("[%d/%d] %s", s.Index, s.Total, s.Text) }

func (r *textReporter) Output(p []byte) {
	if len(p) > 0 {
		_, _ = r.w.Write(p)
		r.midLine = p[len(p)-1] != '\n'
	}
}

func (r *textReporter) StepDone(s StepInfo, o StepOutcome) {
	what := "no changes"
	if o.LayerSize > 0 {
		what = units.BytesSize(float64(o.LayerSize))
	}
	if o.Cached {
		what += ", cached"
	} else {
		what += ", " + o.Duration.Round(100*time.Millisecond).String()
	}
	r.printLine("[%d/%d] done: %s", s.Index, s.Total, what)
}

func (r *textReporter) printLine(format string, args ...any) {
	if r.midLine {
		format = "\n" + format
		r.midLine = false
	}
	_, _ = fmt.Fprintf(r.w, format+"\n", args...)
}

type silentReporter struct{}

func (silentReporter) StepStarted(StepInfo)           {}
func (silentReporter) Output([]byte)                  {}
func (silentReporter) StepDone(StepInfo, StepOutcome) {}

// tailBuffer keeps the last bytes written to it, cut at a line.
type tailBuffer struct{ buf []byte }

const maxTail = 4 << 10

func (t *tailBuffer) Write(p []byte) (int, error) {
	t.buf = append(t.buf, p...)
	if len(t.buf) > 2*maxTail {
		t.buf = append(t.buf[:0], t.buf[len(t.buf)-maxTail:]...)
	}
	return len(p), nil
}

func (t *tailBuffer) String() string {
	b := t.buf
	if len(b) > maxTail {
		b = b[len(b)-maxTail:]
		if i := bytes.IndexByte(b, '\n'); i >= 0 {
			b = b[i+1:]
		}
	}
	return strings.ToValidUTF8(string(b), "\ufffd")
}

func firstLine(s string) string {
	s, _, _ = strings.Cut(s, "\n")
	s = strings.Join(strings.Fields(s), " ")
	if r := []rune(s); len(r) > 120 {
		s = string(r[:119]) + "…"
	}
	return s
}
